// Package testserver takes the place of Kubernetes' package of this name. It starts the program in $QUORATE.
package testserver

import (
	"context"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/kubernetes"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	recorders "k8s.io/apiserver/pkg/storage/testing"
)

var portsInUse atomic.Int32

// The tests have a network namespace of their own, in which every port is free.
func nextURL() []url.URL {
	return []url.URL{{Scheme: "http", Host: fmt.Sprint("localhost:", 10000+portsInUse.Add(1))}}
}

// NewTestConfig returns settings in etcd's type, because the tests change them.
func NewTestConfig(t testing.TB) *embed.Config {
	return &embed.Config{Dir: t.TempDir(), ListenClientUrls: nextURL(), ListenPeerUrls: nextURL()}
}

// RunEtcd starts a member that ends with the test, and returns its client.
func RunEtcd(t testing.TB, settings *embed.Config) *kubernetes.Client {
	if settings == nil {
		settings = NewTestConfig(t)
	}
	var log strings.Builder
	member := exec.Command(os.Getenv("QUORATE"), arguments(settings)...)
	member.Stderr = &log
	must(t, member.Start())
	t.Cleanup(func() {
		must(t, member.Process.Signal(syscall.SIGTERM))
		if err := member.Wait(); err != nil || t.Failed() {
			t.Errorf("the member has ended with %v:\n%s", err, log.String())
		}
	})
	return connect(t, settings)
}

func arguments(settings *embed.Config) []string {
	words := []string{
		"start", "--data-dir", settings.Dir,
		"--listen-client-urls", settings.ListenClientUrls[0].String(),
		"--listen-peer-urls", settings.ListenPeerUrls[0].String(),
	}
	if tls := settings.ClientTLSInfo; !tls.Empty() {
		words = append(words, "--cert-file", tls.CertFile, "--key-file", tls.KeyFile, "--trusted-ca-file", tls.TrustedCAFile)
	}
	if every := settings.ExperimentalWatchProgressNotifyInterval; every != 0 {
		words = append(words, "--watch-progress-notify-interval", every.String())
	}
	return words
}

func connect(t testing.TB, settings *embed.Config) *kubernetes.Client {
	tls, err := settings.ClientTLSInfo.ClientConfig()
	must(t, err)
	often := backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1, MaxDelay: time.Second}
	client, err := kubernetes.New(clientv3.Config{
		Endpoints:   []string{settings.ListenClientUrls[0].String()},
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{Backoff: often, MinConnectTimeout: time.Minute})},
		Logger:      zap.NewNop(),
		TLS:         tls,
	})
	must(t, err)
	t.Cleanup(func() { client.Close() })
	deadline, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	_, err = client.KV.Get(deadline, "ready")
	must(t, err)
	// The tests count their requests through these.
	client.KV, client.Kubernetes = recorders.NewKVRecorder(client.KV), recorders.NewKubernetesRecorder(client.Kubernetes)
	return client
}

func must(t testing.TB, err error) {
	if t.Helper(); err != nil {
		t.Fatal(err)
	}
}
