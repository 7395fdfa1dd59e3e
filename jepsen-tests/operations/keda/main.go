// Calls the external scaler as KEDA does, through KEDA's own client package.
//
// Each input line is a JSON object with `call`, `address` and `metadata`. Each output line is the result, or the
// `code` and `message` of the error.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"log"
	"os"
	"time"

	"github.com/kedacore/keda/v2/pkg/scalers/externalscaler"
	"google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
)

const timeout = 120 * time.Second

type request struct {
	Call     string            `json:"call"`
	Address  string            `json:"address"`
	Metadata map[string]string `json:"metadata"`
}

func (r request) reference() *externalscaler.ScaledObjectRef {
	return &externalscaler.ScaledObjectRef{Name: "billing", Namespace: "shop", ScalerMetadata: r.Metadata}
}

func connect(address string) *grpc.ClientConn {
	connection, err := grpc.NewClient(address, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		log.Fatalf("connecting to %s: %v", address, err)
	}
	return connection
}

// poll uses a new connection each time, which has no reconnect backoff from an earlier call.
func poll(r request) (any, error) {
	connection := connect(r.Address)
	defer connection.Close()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	scaler := externalscaler.NewExternalScalerClient(connection)

	specs, err := scaler.GetMetricSpec(ctx, r.reference())
	if err != nil {
		return nil, err
	}
	if len(specs.MetricSpecs) != 1 {
		log.Fatalf("expected one metric spec: %v", specs)
	}
	spec := specs.MetricSpecs[0]
	query := &externalscaler.GetMetricsRequest{ScaledObjectRef: r.reference(), MetricName: spec.MetricName}
	metrics, err := scaler.GetMetrics(ctx, query)
	if err != nil {
		return nil, err
	}
	if len(metrics.MetricValues) != 1 || metrics.MetricValues[0].MetricName != spec.MetricName {
		log.Fatalf("expected one value of %s: %v", spec.MetricName, metrics)
	}
	metric := metrics.MetricValues[0]
	if float64(spec.TargetSize) != spec.TargetSizeFloat || float64(metric.MetricValue) != metric.MetricValueFloat {
		log.Fatalf("the integer and float fields differ: %v, %v", spec, metric)
	}
	active, err := scaler.IsActive(ctx, r.reference())
	if err != nil {
		return nil, err
	}
	return map[string]any{"target": spec.TargetSize, "lag": metric.MetricValue, "active": active.Result}, nil
}

// watcher holds the one stream of the process, which its first call opens.
type watcher struct {
	stream externalscaler.ExternalScaler_StreamIsActiveClient
	cancel context.CancelFunc
}

func (w *watcher) next(r request) (any, error) {
	if w.stream == nil {
		var ctx context.Context
		ctx, w.cancel = context.WithTimeout(context.Background(), timeout)
		stream, err := externalscaler.NewExternalScalerClient(connect(r.Address)).StreamIsActive(ctx, r.reference())
		if err != nil {
			w.cancel()
			return nil, err
		}
		w.stream = stream
	}
	event, err := w.stream.Recv()
	if errors.Is(err, io.EOF) {
		return "end", nil
	}
	return event.GetResult(), err
}

func main() {
	input, output := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var activity watcher
	calls := map[string]func(request) (any, error){"poll": poll, "stream": activity.next}
	for input.More() {
		var r request
		if err := input.Decode(&r); err != nil {
			log.Fatalf("reading a request: %v", err)
		}
		call, isKnown := calls[r.Call]
		if !isKnown {
			log.Fatalf("unknown call %q; expected poll or stream", r.Call)
		}
		result, err := call(r)
		if err != nil {
			failure := status.Convert(err)
			result = map[string]string{"code": code.Code(failure.Code()).String(), "message": failure.Message()}
		}
		if err := output.Encode(result); err != nil {
			log.Fatalf("writing a result: %v", err)
		}
	}
}
