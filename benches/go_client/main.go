// This program loads a cluster through etcd's Go client, for `benches/compare --headline`. It accepts the flags of
// `quorate bench put` and `quorate bench range` that the comparison uses, and prints the same JSON.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"math/rand"
	"os"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/pkg/transport"
)

// These are the defaults of `quorate bench`, which writes the keys before the measurement.
const (
	keyCount   = 10000
	keyFormat  = "%016d"
	valueBytes = 256
)

const progressInterval = 100 * time.Millisecond

var (
	endpoints = flag.String("endpoints", "127.0.0.1:2379", "the members, separated by commas")
	clients   = flag.Int("clients", 1, "the number of concurrent requests")
	conns     = flag.Int("conns", 1, "the number of client objects that they share")
	balance   = flag.Bool("balance", false, "give all endpoints to each client object, instead of one")
	duration  = flag.Duration("duration", time.Second, "the duration of the load")
	timeout   = flag.Duration("timeout", time.Minute, "the deadline of each request")
	cacert    = flag.String("cacert", "", "the CA certificate, which enables TLS")
	cert      = flag.String("cert", "", "the client certificate")
	key       = flag.String("key", "", "the private key of the client certificate")
)

// A request uses a random key.
type request func(context.Context, *clientv3.Client, *rand.Rand) error

var workloads = map[string]request{"put": put, "range": get}

func main() {
	log.SetFlags(0)
	if len(os.Args) < 2 || workloads[os.Args[1]] == nil {
		log.Fatal("the first argument must be put or range")
	}
	// This flag set exits on an error.
	_ = flag.CommandLine.Parse(os.Args[2:])

	connections := make([]*clientv3.Client, *conns)
	for number := range connections {
		client, err := connect(number)
		if err != nil {
			log.Fatalf("cannot connect to %s: %v", *endpoints, err)
		}
		connections[number] = client
	}

	results := run(workloads[os.Args[1]], connections)
	printJSON(os.Stdout, results.report())
}

// connect returns once a request has succeeded, so that the measurement does not wait for the first connection.
func connect(number int) (*clientv3.Client, error) {
	config := clientv3.Config{Endpoints: strings.Split(*endpoints, ",")}
	if !*balance {
		config.Endpoints = []string{config.Endpoints[number%len(config.Endpoints)]}
	}
	if *cacert != "" {
		files := transport.TLSInfo{TrustedCAFile: *cacert, CertFile: *cert, KeyFile: *key}
		var err error
		if config.TLS, err = files.ClientConfig(); err != nil {
			return nil, err
		}
	}
	client, err := clientv3.New(config)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, err = client.Get(ctx, fmt.Sprintf(keyFormat, 0))
	return client, err
}

// run sends each client's next request as soon as its last one has ended.
func run(send request, connections []*clientv3.Client) *tally {
	results := newTally()
	printJSON(os.Stderr, results.progress())

	var running sync.WaitGroup
	for number := 0; number < *clients; number++ {
		running.Add(1)
		go func(client *clientv3.Client, random *rand.Rand) {
			defer running.Done()
			for time.Since(results.began) < *duration {
				sent := time.Now()
				ctx, cancel := context.WithTimeout(context.Background(), *timeout)
				results.record(sent, send(ctx, client, random))
				cancel()
			}
		}(connections[number%len(connections)], rand.New(rand.NewSource(time.Now().UnixNano()+int64(number))))
	}

	finished := make(chan struct{})
	go func() {
		running.Wait()
		close(finished)
	}()
	for {
		select {
		case <-time.After(progressInterval):
			printJSON(os.Stderr, results.progress())
		case <-finished:
			printJSON(os.Stderr, results.progress())
			return results
		}
	}
}

func put(ctx context.Context, client *clientv3.Client, random *rand.Rand) error {
	value := make([]byte, valueBytes)
	random.Read(value)
	_, err := client.Put(ctx, randomKey(random), string(value))
	return err
}

func get(ctx context.Context, client *clientv3.Client, random *rand.Rand) error {
	name := randomKey(random)
	response, err := client.Get(ctx, name)
	if err == nil && (len(response.Kvs) != 1 || string(response.Kvs[0].Key) != name) {
		return errMissing
	}
	return err
}

func randomKey(random *rand.Rand) string {
	return fmt.Sprintf(keyFormat, random.Intn(keyCount))
}

func printJSON(file *os.File, value object) {
	if err := json.NewEncoder(file).Encode(value); err != nil {
		log.Fatal(err)
	}
}
