// The sender of franz-go; ../../idle/idle_producers.py describes it.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	ctx, topic, isTransactional := context.Background(), os.Args[2], os.Args[3] == "transactional"
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.StopProducerOnDataLossDetected(),
	}
	if isTransactional {
		options = append(options, kgo.TransactionalID(topic))
	}
	client, err := kgo.NewClient(options...)
	must(err)
	defer client.Close()
	for input := bufio.NewScanner(os.Stdin); input.Scan(); {
		if isTransactional {
			must(client.BeginTransaction())
		}
		var records []*kgo.Record
		for _, value := range strings.Fields(input.Text()) {
			number, err := strconv.Atoi(value)
			must(err)
			records = append(records, &kgo.Record{Topic: topic, Partition: int32(number % 2), Value: []byte(value)})
		}
		must(client.ProduceSync(ctx, records...).FirstErr())
		if isTransactional {
			must(client.EndTransaction(ctx, kgo.TryCommit))
		}
		fmt.Println("acknowledged")
	}
}
