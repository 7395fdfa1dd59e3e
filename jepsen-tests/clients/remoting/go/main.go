// What users of the Go client of RocketMQ 4 do. Its argument is the list of name servers; what it prints is
// read by sdk_cases.rs.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

const (
	topic    = "remoting-go"
	inOrder  = "remoting-go-in-order"
	keys     = 8
	patience = 90 * time.Second
)

var user = primitive.Credentials{AccessKey: os.Getenv("LEDGERMQ_ACCESS_KEY"), SecretKey: os.Getenv("LEDGERMQ_SECRET_KEY")}

// comes says whether it becomes true in time.
func comes(what func() bool) bool {
	for ends := time.Now().Add(patience); !what(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(ends) {
			return false
		}
	}
	return true
}

func message(topic, body string) *primitive.Message {
	made := primitive.NewMessage(topic, []byte(body)).WithTag("paid").WithKeys([]string{"order-1", "of-today"})
	made.WithProperty("amount", "5")
	return made
}

// seen is what consumers were given: how often each body came, by its attempts before.
type seen struct {
	sync.Mutex
	bodies map[string][]int32
	fault  error
}

func (s *seen) missing(expected map[string]bool) []string {
	s.Lock()
	defer s.Unlock()
	var missing []string
	for body := range expected {
		if len(s.bodies[body]) == 0 {
			missing = append(missing, fmt.Sprintf("%.20s", body))
		}
	}
	return missing
}

func reader(servers []string, group, instance, topic string, isOrderly bool,
	take func(*primitive.MessageExt) consumer.ConsumeResult) (rocketmq.PushConsumer, error) {
	reads, err := rocketmq.NewPushConsumer(
		consumer.WithGroupName(group),
		consumer.WithInstance(instance),
		consumer.WithNsResolver(primitive.NewPassthroughResolver(servers)),
		consumer.WithCredentials(user),
		consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset),
		consumer.WithConsumerOrder(isOrderly),
	)
	if err != nil {
		return nil, err
	}
	err = reads.Subscribe(topic, consumer.MessageSelector{},
		func(_ context.Context, messages ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
			for _, message := range messages {
				if result := take(message); result != consumer.ConsumeSuccess {
					return result, nil
				}
			}
			return consumer.ConsumeSuccess, nil
		})
	if err != nil {
		return nil, err
	}
	return reads, reads.Start()
}

func everyKind(servers []string) error {
	sends, err := rocketmq.NewProducer(
		producer.WithNsResolver(primitive.NewPassthroughResolver(servers)),
		producer.WithCredentials(user),
		producer.WithGroupName("remoting-go-writers"))
	if err != nil {
		return err
	}
	if err := sends.Start(); err != nil {
		return err
	}
	defer sends.Shutdown()
	long := strings.Repeat("0123456789", 2000)
	expected := map[string]bool{}
	for _, body := range []string{"first", long, "failing"} {
		if result, err := sends.SendSync(context.Background(), message(topic, body)); err != nil ||
			result.Status != primitive.SendOK {
			return fmt.Errorf("%.10s: %v, %v", body, result, err)
		}
		expected[body] = true
	}
	if _, err := sends.SendSync(context.Background(), message(topic, "delayed").WithDelayTimeLevel(1)); err != nil {
		return err
	}
	if _, err := sends.SendSync(context.Background(), message(topic, "batch-1"), message(topic, "batch-2")); err != nil {
		return err
	}
	if err := sends.SendOneWay(context.Background(), message(topic, "one-way")); err != nil {
		return err
	}
	answered := make(chan error, 1)
	err = sends.SendAsync(context.Background(),
		func(_ context.Context, _ *primitive.SendResult, err error) { answered <- err },
		message(topic, "asynchronous"))
	if err != nil {
		return err
	}
	if err := <-answered; err != nil {
		return err
	}
	for _, body := range []string{"delayed", "batch-1", "batch-2", "one-way", "asynchronous"} {
		expected[body] = true
	}
	if err := transacts(servers); err != nil {
		return err
	}
	expected["committed"], expected["asked"] = true, true

	got := seen{bodies: map[string][]int32{}}
	reads, err := reader(servers, "remoting-go-readers", "a", topic, false,
		func(message *primitive.MessageExt) consumer.ConsumeResult {
			got.Lock()
			defer got.Unlock()
			body := string(message.Body)
			if message.GetTags() != "paid" || message.GetKeys() != "order-1 of-today" ||
				message.GetProperty("amount") != "5" || !expected[body] {
				got.fault = fmt.Errorf("came as %v", message)
			}
			if body == "failing" && message.ReconsumeTimes == 0 {
				return consumer.ConsumeRetryLater
			}
			got.bodies[body] = append(got.bodies[body], message.ReconsumeTimes)
			return consumer.ConsumeSuccess
		})
	if err != nil {
		return err
	}
	defer reads.Shutdown()
	if !comes(func() bool { return len(got.missing(expected)) == 0 }) {
		return fmt.Errorf("missing: %v", got.missing(expected))
	}
	if failed := got.bodies["failing"]; failed[0] != 1 {
		return fmt.Errorf("what failed came as attempt %v", failed)
	}
	return got.fault
}

// outcomes says of each half what becomes of it; what is not known at once is asked for.
type outcomes struct {
	asked chan struct{}
}

func (outcomes) ExecuteLocalTransaction(message *primitive.Message) primitive.LocalTransactionState {
	switch string(message.Body) {
	case "committed":
		return primitive.CommitMessageState
	case "rolled back":
		return primitive.RollbackMessageState
	}
	return primitive.UnknowState
}

func (o outcomes) CheckLocalTransaction(message *primitive.MessageExt) primitive.LocalTransactionState {
	if string(message.Body) != "asked" {
		return primitive.RollbackMessageState
	}
	select {
	case o.asked <- struct{}{}:
	default:
	}
	return primitive.CommitMessageState
}

func transacts(servers []string) error {
	asked := make(chan struct{}, 1)
	// It stays: its answer goes out after this has returned.
	sends, err := rocketmq.NewTransactionProducer(outcomes{asked},
		producer.WithNsResolver(primitive.NewPassthroughResolver(servers)),
		producer.WithCredentials(user),
		producer.WithInstanceName("transactions"),
		producer.WithGroupName("remoting-go-transactions"))
	if err != nil {
		return err
	}
	if err := sends.Start(); err != nil {
		return err
	}
	for _, body := range []string{"committed", "rolled back", "asked"} {
		if _, err := sends.SendMessageInTransaction(context.Background(), message(topic, body)); err != nil {
			return err
		}
	}
	select {
	case <-asked:
		return nil
	case <-time.After(patience):
		return errors.New("nobody asked for the outcome")
	}
}

// keepsOrder has two consumers, which keep the order of each key while a leader dies.
func keepsOrder(servers []string) error {
	sends, err := rocketmq.NewProducer(
		producer.WithNsResolver(primitive.NewPassthroughResolver(servers)),
		producer.WithCredentials(user),
		producer.WithGroupName("remoting-go-in-order-writers"),
		producer.WithQueueSelector(producer.NewHashQueueSelector()))
	if err != nil {
		return err
	}
	if err := sends.Start(); err != nil {
		return err
	}
	next := 0
	sendToEach := func() bool {
		for key := 0; key < keys; key++ {
			message := message(inOrder, fmt.Sprintf("%d:%d", key, next)).WithShardingKey(strconv.Itoa(key))
			// Its queue is the only one, so the client has no other node to try.
			isSent := comes(func() bool {
				_, err := sends.SendSync(context.Background(), message)
				return err == nil
			})
			if !isSent {
				return false
			}
		}
		next++
		return true
	}
	var lock sync.Mutex
	last := map[int]int{}
	var fault error
	for _, instance := range []string{"b", "c"} {
		_, err := reader(servers, "remoting-go-in-order-readers", instance, inOrder, true,
			func(message *primitive.MessageExt) consumer.ConsumeResult {
				lock.Lock()
				defer lock.Unlock()
				var key, number int
				if _, err := fmt.Sscanf(string(message.Body), "%d:%d", &key, &number); err != nil {
					fault = err
				}
				before, isKnown := last[key]
				if !isKnown {
					before = -1
				}
				if number > before+1 {
					fault = fmt.Errorf("%s came after %d", message.Body, before)
				}
				if number > before {
					last[key] = number
				}
				return consumer.ConsumeSuccess
			})
		if err != nil {
			return err
		}
	}
	hasAll := func() bool {
		lock.Lock()
		defer lock.Unlock()
		for key := 0; key < keys; key++ {
			if number, isKnown := last[key]; !isKnown || number != next-1 {
				return false
			}
		}
		return true
	}
	if !sendToEach() || !comes(hasAll) {
		return fmt.Errorf("before the fault came %v", last)
	}
	harness := bufio.NewReader(os.Stdin)
	fmt.Println("ready")
	if _, err := harness.ReadString('\n'); err != nil {
		return err
	}
	var isOver atomic.Bool
	go func() {
		_, _ = harness.ReadString('\n')
		isOver.Store(true)
	}()
	fmt.Println("half")
	for !isOver.Load() {
		if !sendToEach() {
			return errors.New("no send succeeds any more")
		}
		time.Sleep(20 * time.Millisecond)
	}
	if !comes(hasAll) {
		return fmt.Errorf("the last is %d, and %v came", next-1, last)
	}
	return fault
}

func run(name string, body func([]string) error, servers []string) {
	var fault *string
	if err := body(servers); err != nil {
		text := err.Error()
		fault = &text
	}
	line, _ := json.Marshal(map[string]any{"case": name, "fault": fault})
	fmt.Println(string(line))
}

func main() {
	rlog.SetLogLevel("warn")
	servers := strings.Split(os.Args[1], ";")
	run("messages of every kind are sent and read", everyKind, servers)
	run("order is kept while a leader dies", keepsOrder, servers)
}
