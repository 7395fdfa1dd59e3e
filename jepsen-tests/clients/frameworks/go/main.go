// Runs the scenario of the README with Sarama.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/IBM/sarama"
)

const perMember = 20

var (
	brokers = strings.Split(os.Getenv("KAFKA_BOOTSTRAP"), ",")
	topic   = os.Getenv("KAFKA_PREFIX") + "numbers"
	start   = must(strconv.ParseInt(os.Getenv("KAFKA_TIME"), 10, 64))
)

func check(err error) {
	if err != nil {
		log.Panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func configuration() *sarama.Config {
	config := sarama.NewConfig()
	config.Net.MaxOpenRequests = 1
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Compression = sarama.CompressionGZIP
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	return config
}

func produce(member int) {
	var messages []*sarama.ProducerMessage
	for number := member * perMember; number < (member+1)*perMember; number++ {
		messages = append(messages, &sarama.ProducerMessage{
			Topic:     topic,
			Partition: int32(number % 2),
			Timestamp: time.UnixMilli(start + int64(number)),
			Key:       sarama.ByteEncoder(fmt.Appendf(nil, "key-%d", number)),
			Value:     sarama.ByteEncoder(fmt.Appendf(nil, "value-%d", number)),
			Headers:   []sarama.RecordHeader{{Key: []byte("name"), Value: fmt.Appendf(nil, "header-%d", number)}},
		})
	}
	producer := must(sarama.NewSyncProducer(brokers, configuration()))
	check(producer.SendMessages(messages))
	check(producer.Close())
}

type reader struct {
	member int
	count  atomic.Int32
	finish context.CancelFunc
}

func (*reader) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (*reader) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (r *reader) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		fmt.Printf("member %d read %d@%d time %d %s %s %s\n",
			r.member, m.Partition, m.Offset, m.Timestamp.UnixMilli()-start, m.Key, m.Value, m.Headers[0].Value)
		session.MarkMessage(m, "")
		if r.count.Add(1) == perMember {
			r.finish()
		}
	}
	return nil
}

func consume(member int) {
	group := must(sarama.NewConsumerGroup(brokers, topic, configuration()))
	reading, finish := context.WithCancel(context.Background())
	handler := &reader{member: member, finish: finish}
	for reading.Err() == nil {
		check(group.Consume(reading, []string{topic}, handler))
	}
	check(group.Close())
}

func main() {
	client := must(sarama.NewClient(brokers, configuration()))
	admin := must(sarama.NewClusterAdminFromClient(client))
	check(admin.CreateTopic(topic, &sarama.TopicDetail{NumPartitions: 2, ReplicationFactor: 3}, false))
	for member := range 2 {
		produce(member)
		consume(member)
	}
	committed := must(admin.ListConsumerGroupOffsets(topic, map[string][]int32{topic: {0, 1}}))
	fmt.Println("committed", committed.GetBlock(topic, 0).Offset, committed.GetBlock(topic, 1).Offset)
	fmt.Println("offset at time 11:", must(client.GetOffset(topic, 0, start+11)))
	check(admin.DeleteTopic(topic))
	for listed := true; listed; {
		_, listed = must(admin.ListTopics())[topic]
	}
	fmt.Println("deleted")
	check(admin.Close())
}
