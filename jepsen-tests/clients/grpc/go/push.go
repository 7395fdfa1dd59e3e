package main

import (
	"context"
	"crypto/hmac"
	"crypto/sha1"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	v2 "github.com/apache/rocketmq-clients/golang/protocol/v2"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

type client struct {
	v2.MessagingServiceClient
	context context.Context
}

func resource(name string) *v2.Resource { return &v2.Resource{Name: name} }

// connect dials all access points under one name, as the SDK does, and as it by default with TLS.
func connect(id string) (*client, error) {
	list := manual.NewBuilderWithScheme("ip")
	state := resolver.State{}
	for _, endpoint := range endpoints {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: endpoint})
	}
	list.InitialState(state)
	now := time.Now().Format("20060102T150405Z")
	signature := hmac.New(sha1.New, []byte(secretKey))
	signature.Write([]byte(now))
	headers := metadata.Pairs("x-mq-client-id", "sdk-go-"+id, "x-mq-language", "GO", "x-mq-protocol", "v2",
		"x-mq-date-time", now, "authorization", fmt.Sprintf(
			"MQv2-HMAC-SHA1 Credential=%s//Rocketmq, SignedHeaders=x-mq-date-time, Signature=%x", accessKey, signature.Sum(nil)))
	calls := metadata.NewOutgoingContext(context.Background(), headers)
	dial, cancel := context.WithTimeout(calls, 10*time.Second)
	defer cancel()
	// The SDK trusts any certificate.
	security := credentials.NewTLS(&tls.Config{InsecureSkipVerify: true})
	connection, err := grpc.DialContext(dial, "ip:///"+strings.Join(endpoints, ";"), grpc.WithResolvers(list),
		grpc.WithBlock(), grpc.WithReturnConnectionError(), grpc.WithTransportCredentials(security))
	if err != nil {
		return nil, err
	}
	return &client{v2.NewMessagingServiceClient(connection), calls}, nil
}

// push is what the SDK's push consumer does with messages. Topic and consumer group have one name.
type push struct {
	*client
	name     string
	settings *v2.Settings
	sent     int
}

func startPush(name string) (*push, error) {
	client, err := connect(name)
	if err != nil {
		return nil, err
	}
	stream, err := client.Telemetry(client.context)
	if err != nil {
		return nil, err
	}
	clientType := v2.ClientType_PUSH_CONSUMER
	subscription := &v2.Subscription{Group: resource(name)}
	settings := &v2.Settings{ClientType: &clientType, PubSub: &v2.Settings_Subscription{Subscription: subscription}}
	if err := stream.Send(&v2.TelemetryCommand{Command: &v2.TelemetryCommand_Settings{Settings: settings}}); err != nil {
		return nil, err
	}
	told, err := stream.Recv()
	if err != nil {
		return nil, err
	}
	return &push{client: client, name: name, settings: told.GetSettings()}, nil
}

func (p *push) send(body, messageGroup string) error {
	p.sent++
	system := &v2.SystemProperties{MessageId: fmt.Sprintf("%s-%d", p.name, p.sent), BornTimestamp: timestamppb.Now()}
	if messageGroup != "" {
		system.MessageGroup = &messageGroup
		system.MessageType = v2.MessageType_FIFO
	}
	message := &v2.Message{Topic: resource(p.name), SystemProperties: system, Body: []byte(body)}
	answer, err := p.SendMessage(p.context, &v2.SendMessageRequest{Messages: []*v2.Message{message}})
	if err == nil && answer.GetStatus().GetCode() != v2.Code_OK {
		err = errors.New(answer.GetStatus().String())
	}
	return err
}

func (p *push) receive() ([]*v2.Message, error) {
	poll, cancel := context.WithTimeout(p.context, 4*time.Second)
	defer cancel()
	stream, err := p.ReceiveMessage(poll, &v2.ReceiveMessageRequest{
		Group:            resource(p.name),
		MessageQueue:     &v2.MessageQueue{Topic: resource(p.name), Id: -1},
		FilterExpression: &v2.FilterExpression{Type: v2.FilterType_TAG, Expression: "*"},
		BatchSize:        p.settings.GetSubscription().GetReceiveBatchSize(),
		AutoRenew:        true,
	})
	var messages []*v2.Message
	for err == nil {
		var item *v2.ReceiveMessageResponse
		if item, err = stream.Recv(); err == nil && item.GetMessage() != nil {
			messages = append(messages, item.GetMessage())
		}
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return messages, err
}

// consume returns before the next attempt, and the caller goes on with the next message.
func (p *push) consume(message *v2.Message, attempt int32, listen func(*v2.Message, int32) bool) {
	if listen(message, attempt) {
		p.acknowledge(message)
		return
	}
	policy := p.settings.GetBackoffPolicy()
	if attempt < policy.GetMaxAttempts() {
		waits := policy.GetCustomizedBackoff().GetNext()
		failures := int(attempt)
		if failures > len(waits) {
			failures = len(waits)
		}
		wait := waits[failures-1].AsDuration()
		time.AfterFunc(wait, func() { p.consume(message, attempt+1, listen) })
		return
	}
	forward := &v2.ForwardMessageToDeadLetterQueueRequest{
		Group: resource(p.name), Topic: resource(p.name), ReceiptHandle: message.GetSystemProperties().GetReceiptHandle(),
		MessageId: message.GetSystemProperties().GetMessageId(), DeliveryAttempt: attempt, MaxDeliveryAttempts: policy.GetMaxAttempts(),
	}
	if _, err := p.ForwardMessageToDeadLetterQueue(p.context, forward); err != nil {
		panic(err)
	}
}

func (p *push) acknowledge(message *v2.Message) v2.Code {
	system := message.GetSystemProperties()
	entry := &v2.AckMessageEntry{MessageId: system.GetMessageId(), ReceiptHandle: system.GetReceiptHandle()}
	answer, err := p.AckMessage(p.context, &v2.AckMessageRequest{
		Group: resource(p.name), Topic: resource(p.name), Entries: []*v2.AckMessageEntry{entry},
	})
	if err != nil {
		panic(err)
	}
	return answer.GetStatus().GetCode()
}

func (p *push) hide(message *v2.Message, wait time.Duration) v2.Code {
	answer, err := p.ChangeInvisibleDuration(p.context, &v2.ChangeInvisibleDurationRequest{
		Group: resource(p.name), Topic: resource(p.name), ReceiptHandle: message.GetSystemProperties().GetReceiptHandle(),
		InvisibleDuration: durationpb.New(wait),
	})
	if err != nil {
		panic(err)
	}
	return answer.GetStatus().GetCode()
}
