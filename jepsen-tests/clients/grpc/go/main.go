// What users of the Go SDK saw go wrong, each as a case that ends with what is wrong or nothing.
// main ENDPOINTS ENDPOINT LIVES-ON; the lines are those of sdk_cases.rs, the topics and consumer groups those of
// official_sdks.rs. This version of the SDK takes one access point only.
//
// No module proxy has the SDK's push consumer. Its cases speak gRPC themselves and do what it does.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang"
	"github.com/apache/rocketmq-clients/golang/credentials"
	v2 "github.com/apache/rocketmq-clients/golang/protocol/v2"
)

var (
	endpoints = strings.Split(os.Args[1], ";")
	accessKey = os.Getenv("LEDGERMQ_ACCESS_KEY")
	secretKey = os.Getenv("LEDGERMQ_SECRET_KEY")
)

func addresses(host string) *v2.Endpoints {
	list := &v2.Endpoints{Scheme: v2.AddressScheme_DOMAIN_NAME}
	for _, endpoint := range endpoints {
		var port int32
		if _, err := fmt.Sscanf(endpoint[strings.LastIndex(endpoint, ":")+1:], "%d", &port); err != nil {
			panic(err)
		}
		list.Addresses = append(list.Addresses, &v2.Address{Host: host, Port: port})
	}
	return list
}

// The SDK puts all its access points into the name of the server.
func listOfAccessPoints() error {
	client, err := connect("list")
	if err != nil {
		return err
	}
	names := addresses("localhost")
	route, err := client.QueryRoute(client.context, &v2.QueryRouteRequest{Topic: resource("sdk-normal"), Endpoints: names})
	if err != nil {
		return err
	}
	// Of what is called a name it takes one at random.
	given := route.GetMessageQueues()[0].GetBroker().GetEndpoints()
	if len(given.GetAddresses()) != len(endpoints) || given.GetScheme() != v2.AddressScheme_IPv4 {
		return fmt.Errorf("asked with %v, the route names %v", names, given)
	}
	return nil
}

func configAt(endpoint, consumerGroup string) *rmq.Config {
	user := &credentials.SessionCredentials{AccessKey: accessKey, AccessSecret: secretKey}
	return &rmq.Config{Endpoint: endpoint, ConsumerGroup: consumerGroup, Credentials: user}
}

func config(consumerGroup string) *rmq.Config { return configAt(os.Args[2], consumerGroup) }

func simpleConsumer(endpoint, topic string, wait time.Duration) (rmq.SimpleConsumer, error) {
	consumer, err := rmq.NewSimpleConsumer(configAt(endpoint, topic+"-go"), rmq.WithAwaitDuration(wait),
		rmq.WithSubscriptionExpressions(map[string]*rmq.FilterExpression{topic: rmq.SUB_ALL}))
	if err != nil {
		return nil, err
	}
	return consumer, consumer.Start()
}

func emptyReceive() error {
	const wait = 3 * time.Second
	consumer, err := simpleConsumer(os.Args[2], "sdk-empty", wait)
	if err != nil {
		return err
	}
	began := time.Now()
	_, err = consumer.Receive(context.Background(), 16, 20*time.Second)
	took := time.Since(began)
	var status *rmq.ErrRpcStatus
	if !errors.As(err, &status) || status.Code != int32(v2.Code_MESSAGE_NOT_FOUND) {
		return fmt.Errorf("after %v: %w", took, err)
	}
	if took < wait-time.Second || took > wait+time.Second {
		return fmt.Errorf("waited %v, not %v", took, wait)
	}
	return consumer.GracefulStop()
}

// A message whose listener fails is tried again while the SDK goes on with the next of the same batch.
func failedIsNotOvertaken() error {
	consumer, err := startPush("sdk-go-fifo")
	if err != nil {
		return err
	}
	for _, body := range []string{"a", "bad", "c"} {
		if err := consumer.send(body, "account"); err != nil {
			return err
		}
	}
	var lock sync.Mutex
	var seen []string
	listen := func(message *v2.Message, attempt int32) bool {
		lock.Lock()
		defer lock.Unlock()
		seen = append(seen, fmt.Sprint(string(message.GetBody()), attempt))
		return string(message.GetBody()) != "bad"
	}
	for end := time.Now().Add(15 * time.Second); time.Now().Before(end); {
		messages, err := consumer.receive()
		if err != nil {
			return err
		}
		for _, message := range messages {
			consumer.consume(message, message.GetSystemProperties().GetDeliveryAttempt(), listen)
		}
		lock.Lock()
		all := strings.Join(seen, " ")
		lock.Unlock()
		if strings.Contains(all, "c1") {
			if all != "a1 bad1 bad2 bad3 c1" {
				return errors.New(all)
			}
			return nil
		}
	}
	return fmt.Errorf("only %v", seen)
}

// The SDK repeats a change of the wait that is refused, and keeps the message for as long.
func nackOfWhatIsGone() error {
	consumer, err := startPush("sdk-go-nack")
	if err != nil {
		return err
	}
	if err = consumer.send("x", ""); err != nil {
		return err
	}
	var messages []*v2.Message
	for i := 0; i < 3 && len(messages) == 0 && err == nil; i++ {
		messages, err = consumer.receive()
	}
	if err != nil || len(messages) == 0 {
		return fmt.Errorf("received nothing: %w", err)
	}
	if code := consumer.acknowledge(messages[0]); code != v2.Code_OK {
		return fmt.Errorf("the acknowledgement: %v", code)
	}
	if code := consumer.hide(messages[0], time.Second); code != v2.Code_OK {
		return fmt.Errorf("refused with %v", code)
	}
	return nil
}

// Messages are sent and received one after another while a leader dies and all brokers are restarted.
func throughAKill() error {
	const topic = "sdk-go-killed"
	livesOn := os.Args[3]
	consumer, err := simpleConsumer(livesOn, topic, 2*time.Second)
	if err != nil {
		return err
	}
	producer, err := rmq.NewProducer(configAt(livesOn, ""), rmq.WithTopics(topic))
	if err != nil {
		return err
	}
	if err = producer.Start(); err != nil {
		return err
	}
	sent, received := map[string]bool{}, map[string]bool{}
	receive := func() error {
		messages, err := consumer.Receive(context.Background(), 16, 10*time.Second)
		var status *rmq.ErrRpcStatus
		if err != nil && !(errors.As(err, &status) && status.Code == int32(v2.Code_MESSAGE_NOT_FOUND)) {
			return fmt.Errorf("receive: %w", err)
		}
		for _, message := range messages {
			if received[message.GetMessageId()] && message.GetDeliveryAttempt() == 1 {
				return fmt.Errorf("%v came twice, each as if for the first time", message.GetMessageId())
			}
			received[message.GetMessageId()] = true
			if err := consumer.Ack(context.Background(), message); err != nil {
				return fmt.Errorf("acknowledgement: %w", err)
			}
		}
		return nil
	}
	round := func() error {
		receipts, err := producer.Send(context.Background(), &rmq.Message{Topic: topic, Body: []byte("x")})
		if err != nil {
			return fmt.Errorf("send: %w", err)
		}
		sent[receipts[0].MessageID] = true
		time.Sleep(50 * time.Millisecond)
		return receive()
	}
	over := make(chan error, 1)
	for before, after := 20, 20; after > 0; {
		if err := round(); err != nil {
			return err
		}
		if before--; before == 0 {
			fmt.Println("half")
			go func() {
				_, err := fmt.Scanln(new(string))
				over <- err
			}()
		}
		if before < 0 && len(over) > 0 {
			after--
		}
	}
	for end := time.Now().Add(30 * time.Second); len(received) < len(sent) && time.Now().Before(end); {
		if err := receive(); err != nil {
			return err
		}
	}
	if len(received) != len(sent) {
		return fmt.Errorf("%d of %d messages came", len(received), len(sent))
	}
	return nil
}

// receive takes one message after the other, until one poll more than were expected has brought nothing.
func receive(consumer rmq.SimpleConsumer, expected ...string) error {
	var bodies []string
	for tries := 0; tries < 12; tries++ {
		messages, err := consumer.Receive(context.Background(), 1, 15*time.Second)
		var status *rmq.ErrRpcStatus
		if err != nil && !(errors.As(err, &status) && status.Code == int32(v2.Code_MESSAGE_NOT_FOUND)) {
			return err
		}
		if len(messages) == 0 && len(bodies) >= len(expected) {
			break
		}
		for _, message := range messages {
			bodies = append(bodies, string(message.GetBody()))
			if err := consumer.Ack(context.Background(), message); err != nil {
				return err
			}
		}
	}
	if strings.Join(bodies, ",") != strings.Join(expected, ",") {
		return fmt.Errorf("%v came, not %v", bodies, expected)
	}
	return nil
}

// exchange sends messages to a topic that is shared with the other languages and receives them by a filter.
func exchange(topic, consumerGroup string, filter *rmq.FilterExpression, send func(rmq.Producer) error, expected ...string) error {
	consumer, err := rmq.NewSimpleConsumer(config(consumerGroup), rmq.WithAwaitDuration(time.Second),
		rmq.WithSubscriptionExpressions(map[string]*rmq.FilterExpression{topic: filter}))
	if err != nil {
		return err
	}
	if err = consumer.Start(); err != nil {
		return err
	}
	check := &rmq.TransactionChecker{Check: func(*rmq.MessageView) rmq.TransactionResolution { return rmq.COMMIT }}
	producer, err := rmq.NewProducer(config(""), rmq.WithTopics(topic), rmq.WithTransactionChecker(check))
	if err != nil {
		return err
	}
	if err = producer.Start(); err != nil {
		return err
	}
	if err = send(producer); err != nil {
		return err
	}
	return receive(consumer, expected...)
}

func message(topic, body string) *rmq.Message {
	message := &rmq.Message{Topic: topic, Body: []byte(body)}
	message.SetTag("go")
	return message
}

func sendAll(producer rmq.Producer, messages ...*rmq.Message) error {
	for _, message := range messages {
		if _, err := producer.Send(context.Background(), message); err != nil {
			return err
		}
	}
	return nil
}

// The SDK leaves the type of a filter out of its requests, so that there is none by SQL92.
func filter() error {
	wanted := rmq.NewFilterExpression("none||go")
	return exchange("sdk-normal", "sdk-go-tag", wanted, func(producer rmq.Producer) error {
		other := message("sdk-normal", "other")
		other.SetTag("no-go")
		return sendAll(producer, other, message("sdk-normal", "wanted"))
	}, "wanted")
}

func order() error {
	return exchange("sdk-fifo", "sdk-go-order", rmq.NewFilterExpression("go"), func(producer rmq.Producer) error {
		var messages []*rmq.Message
		for _, body := range []string{"1", "2", "3"} {
			next := message("sdk-fifo", body)
			next.SetMessageGroup("go")
			messages = append(messages, next)
		}
		return sendAll(producer, messages...)
	}, "1", "2", "3")
}

func delay() error {
	due := time.Now().Add(3 * time.Second)
	err := exchange("sdk-delay", "sdk-go-delay", rmq.NewFilterExpression("go"), func(producer rmq.Producer) error {
		late := message("sdk-delay", "late")
		late.SetDelayTimestamp(due)
		return sendAll(producer, late)
	}, "late")
	if early := time.Until(due); err == nil && early > 0 {
		return fmt.Errorf("%v early", early)
	}
	return err
}

func transactions() error {
	return exchange("sdk-transaction", "sdk-go-transaction", rmq.NewFilterExpression("go"), func(producer rmq.Producer) error {
		for body, end := range map[string]func(rmq.Transaction) error{
			"committed":   rmq.Transaction.Commit,
			"rolled back": rmq.Transaction.RollBack,
			// It is asked about this one.
			"left open": func(rmq.Transaction) error { return nil },
		} {
			transaction := producer.BeginTransaction()
			if _, err := producer.SendWithTransaction(context.Background(), message("sdk-transaction", body), transaction); err != nil {
				return err
			}
			if err := end(transaction); err != nil {
				return err
			}
		}
		return nil
	}, "committed", "left open")
}

func report(name string, run func() error) {
	var fault any
	if err := run(); err != nil {
		fault = err.Error()
	}
	line, err := json.Marshal(map[string]any{"case": name, "fault": fault})
	if err != nil {
		panic(err)
	}
	fmt.Println(string(line))
}

func main() {
	var cases sync.WaitGroup
	for name, run := range map[string]func() error{
		"a filter by tag":        filter,
		"order by message group": order,
		"delay":                  delay,
		"transactions":           transactions,
		"a list of access points, with TLS, and of names":                     listOfAccessPoints,
		"an empty receive is back when its wait is over":                      emptyReceive,
		"push consumer: the next messages of the group wait for a failed one": failedIsNotOvertaken,
		"push consumer: no change of a wait is refused for ever":              nackOfWhatIsGone,
	} {
		cases.Add(1)
		go func(name string, run func() error) {
			defer cases.Done()
			report(name, run)
		}(name, run)
	}
	cases.Wait()
	report("a leader that dies and a rolling restart go unnoticed", throughAKill)
}
