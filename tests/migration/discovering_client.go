// An application that discovers the members as Vault does, and holds a lease, a lock and a watch while it writes.
//
// It prints "wrote SECONDS" for each write, and exits with 1 as soon as it loses anything. After SIGTERM it prints all
// endpoints that it has discovered.
package main

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"go.etcd.io/etcd/clientv3"
	"go.etcd.io/etcd/clientv3/concurrency"
	"go.etcd.io/etcd/pkg/transport"
)

const (
	leaseSeconds   = 15
	requestTimeout = 5 * time.Second
	eventTimeout   = time.Minute
	writeInterval  = 20 * time.Millisecond
)

func main() {
	stopped, _ := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	client := connect()
	session, lock := acquireLock(client)
	go func() {
		<-session.Done()
		log.Fatal("the lease was lost")
	}()
	go func() {
		acquireLock(client)
		log.Fatal("two sessions hold the lock")
	}()

	events := client.Watch(context.Background(), "counter", clientv3.WithRev(lock.Header().Revision))
	discovered := map[string]bool{}
	var version int64
	for stopped.Err() == nil {
		version++
		started := time.Now()
		increment(client, lock, version)
		fmt.Println("wrote", time.Since(started).Seconds())
		expectEvent(events, version)
		for _, endpoint := range client.Endpoints() {
			discovered[endpoint] = true
		}
		time.Sleep(writeInterval)
	}
	must(json.NewEncoder(os.Stdout).Encode(discovered))
}

func connect() *clientv3.Client {
	var files transport.TLSInfo
	endpoint := flag.String("endpoints", "", "the URL of one member")
	flag.StringVar(&files.TrustedCAFile, "cacert", "", "CA bundle")
	flag.StringVar(&files.CertFile, "cert", "", "client certificate")
	flag.StringVar(&files.KeyFile, "key", "", "private key")
	flag.Parse()

	tls, err := files.ClientConfig()
	must(err)
	client, err := clientv3.New(clientv3.Config{
		Endpoints:        []string{*endpoint},
		TLS:              tls,
		AutoSyncInterval: 250 * time.Millisecond,
	})
	must(err)
	must(client.Sync(context.Background()))
	return client
}

func acquireLock(client *clientv3.Client) (*concurrency.Session, *concurrency.Mutex) {
	session, err := concurrency.NewSession(client, concurrency.WithTTL(leaseSeconds))
	must(err)
	lock := concurrency.NewMutex(session, "lock")
	must(lock.Lock(context.Background()))
	return session, lock
}

// Raises the counter to the version. The comparison makes retries safe, and fails if an earlier write was lost.
func increment(client *clientv3.Client, lock *concurrency.Mutex, version int64) {
	for {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		response, err := client.Txn(ctx).
			If(lock.IsOwner(), clientv3.Compare(clientv3.Version("counter"), "=", version-1)).
			Then(clientv3.OpPut("counter", "")).
			Else(clientv3.OpGet("counter")).
			Commit()
		cancel()
		if err != nil {
			time.Sleep(writeInterval)
			continue
		}
		if !response.Succeeded {
			found := response.Responses[0].GetResponseRange().Kvs
			if len(found) != 1 || found[0].Version != version {
				log.Fatalf("the lock or a write was lost before version %d: found %v", version, found)
			}
		}
		return
	}
}

func expectEvent(events clientv3.WatchChan, version int64) {
	select {
	case response := <-events:
		must(response.Err())
		if len(response.Events) != 1 || response.Events[0].Kv.Version != version {
			log.Fatalf("the watch delivered %v instead of version %d", response.Events, version)
		}
	case <-time.After(eventTimeout):
		log.Fatalf("the watch did not deliver version %d", version)
	}
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
