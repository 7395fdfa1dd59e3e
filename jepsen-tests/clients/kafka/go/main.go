// The cases of franz-go. Each line of the output is an observation, as ../README.md describes.
package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"reflect"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/plain"
)

// A test is one case. Its topic, consumer group and transactional id all have the same name.
type test struct {
	ctx         context.Context
	label, name string
}

func must(err error) {
	if err != nil {
		panic(err)
	}
}

func (t test) see(what string, value any) {
	fmt.Printf("%s.%s\t%v\n", t.label, what, value)
}

func (t test) options(more ...kgo.Opt) []kgo.Opt {
	options := []kgo.Opt{
		kgo.SeedBrokers(strings.Split(os.Getenv("KAFKA_BOOTSTRAP"), ",")...),
		kgo.DefaultProduceTopic(t.name),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.MetadataMinAge(250 * time.Millisecond),
		kgo.UnknownTopicRetries(-1),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelWarn, nil)),
	}
	if user := os.Getenv("LEDGERMQ_ACCESS_KEY"); user != "" {
		options = append(options, kgo.SASL(plain.Auth{User: user, Pass: os.Getenv("LEDGERMQ_SECRET_KEY")}.AsMechanism()))
	}
	return append(options, more...)
}

func (t test) client(more ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(t.options(more...)...)
	must(err)
	return client
}

func (t test) createTopic(name string, partitions int32) {
	client := t.client()
	defer client.Close()
	request := kmsg.NewPtrCreateTopicsRequest()
	request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: name, NumPartitions: partitions, ReplicationFactor: 3}}
	response, err := request.RequestWith(t.ctx, client)
	must(err)
	must(kerr.ErrorForCode(response.Topics[0].ErrorCode))
}

func (t test) poll(client *kgo.Client, count int) []*kgo.Record {
	var records []*kgo.Record
	for len(records) < count {
		must(t.ctx.Err())
		records = append(records, client.PollFetches(t.ctx).Records()...)
	}
	return records
}

func codecs(t test) {
	t.createTopic(t.name, 4)
	value := []byte(strings.Repeat("compressible ", 100))
	all := []kgo.CompressionCodec{
		kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression(),
	}
	for partition, codec := range all {
		producer := t.client(kgo.ProducerBatchCompression(codec))
		record := &kgo.Record{Partition: int32(partition), Value: value, Headers: []kgo.RecordHeader{{Key: "h"}}}
		must(producer.ProduceSync(t.ctx, record).FirstErr())
		producer.Close()
	}
	consumer := t.client(kgo.ConsumeTopics(t.name))
	defer consumer.Close()
	for _, r := range t.poll(consumer, len(all)) {
		seen := []any{r.Attrs.CompressionType(), r.Offset, r.Key == nil, len(r.Value), r.Headers}
		t.see(strconv.Itoa(int(r.Partition)), seen)
	}
}

// pipeline copies a topic exactly once, although its first transaction aborts.
func pipeline(t test) {
	const count = 6
	output := t.name + ".out"
	t.createTopic(t.name, 2)
	t.createTopic(output, 2)
	producer := t.client()
	defer producer.Close()
	for number := range count {
		record := &kgo.Record{Partition: int32(number % 2), Value: []byte(strconv.Itoa(number))}
		must(producer.ProduceSync(t.ctx, record).FirstErr())
	}
	session, err := kgo.NewGroupTransactSession(
		t.options(kgo.TransactionalID(t.name), kgo.ConsumerGroup(t.name), kgo.ConsumeTopics(t.name))...)
	must(err)
	defer session.Close()
	for copied, end := 0, kgo.TryAbort; copied < count; end = kgo.TryCommit {
		records := session.PollRecords(t.ctx, 2).Records()
		must(session.Begin())
		for _, r := range records {
			must(session.ProduceSync(t.ctx, &kgo.Record{Topic: output, Partition: r.Partition, Value: r.Value}).FirstErr())
		}
		committed, err := session.End(t.ctx, end)
		must(err)
		must(t.ctx.Err())
		if committed {
			copied += len(records)
		}
	}
	consumer := t.client(kgo.ConsumeTopics(output))
	defer consumer.Close()
	var values []string
	for _, r := range t.poll(consumer, count) {
		values = append(values, string(r.Value))
	}
	sort.Strings(values)
	t.see("output", values)
}

// failover keeps an idempotent producer, a transactional one and a consumer group working while a node is killed.
func failover(t test) {
	t.createTopic(t.name, 4)
	var failures, rebalances atomic.Int32
	var isOver atomic.Bool
	idempotent, transactional := t.client(), t.client(kgo.TransactionalID(t.name))
	revoked := func(_ context.Context, _ *kgo.Client, _ map[string][]int32) { rebalances.Add(1) }
	consumer := t.client(kgo.ConsumerGroup(t.name), kgo.ConsumeTopics(t.name),
		kgo.OnPartitionsRevoked(revoked), kgo.OnPartitionsLost(revoked))
	defer consumer.Close()
	sent := func(_ *kgo.Record, err error) {
		if err != nil {
			fmt.Fprintln(os.Stderr, err)
			failures.Add(1)
		}
	}
	expected, actual := map[string][]string{}, map[string][]string{}
	var received []*kgo.Record
	count := 0
	for round, roundsLeft := 0, 3; roundsLeft > 0; round++ {
		commits, value := round%3 != 2, strconv.Itoa(round)
		must(transactional.BeginTransaction())
		for partition := range int32(4) {
			for key, client := range map[string]*kgo.Client{"plain": idempotent, "transactional": transactional} {
				client.Produce(t.ctx, &kgo.Record{Partition: partition, Key: []byte(key), Value: []byte(value)}, sent)
				if commits || client == idempotent {
					stream := fmt.Sprint(key, partition)
					expected[stream] = append(expected[stream], value)
					count++
				}
			}
		}
		must(transactional.Flush(t.ctx))
		must(transactional.EndTransaction(t.ctx, kgo.TransactionEndTry(commits)))
		if round == 0 {
			received = t.poll(consumer, 1)
			fmt.Println("half")
			go func() {
				bufio.NewScanner(os.Stdin).Scan()
				isOver.Store(true)
			}()
		}
		if isOver.Load() {
			roundsLeft--
		}
		time.Sleep(100 * time.Millisecond)
	}
	must(idempotent.Flush(t.ctx))
	t.see("failed-sends", failures.Load())
	for _, r := range append(received, t.poll(consumer, count-len(received))...) {
		stream := fmt.Sprint(string(r.Key), r.Partition)
		actual[stream] = append(actual[stream], string(r.Value))
	}
	must(consumer.CommitUncommittedOffsets(t.ctx))
	t.see("rebalances", rebalances.Load())
	if reflect.DeepEqual(actual, expected) {
		t.see("received", "all, once, in order")
	} else {
		t.see("received", fmt.Sprint(actual, " instead of ", expected))
	}
}

func run(label string, patience time.Duration, body func(test)) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	t := test{ctx, label, os.Getenv("KAFKA_PREFIX") + label}
	defer func() {
		if failure := recover(); failure != nil {
			t.see("aborted", failure)
		}
	}()
	body(t)
}

func main() {
	var running sync.WaitGroup
	for label, body := range map[string]func(test){"codecs": codecs, "pipeline": pipeline} {
		running.Add(1)
		go func() {
			defer running.Done()
			run(label, 3*time.Minute, body)
		}()
	}
	running.Wait()
	// It also waits for the other programs.
	run("failover", 15*time.Minute, failover)
}
