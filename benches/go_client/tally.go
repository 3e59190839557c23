package main

import (
	"errors"
	"sort"
	"sync"
	"time"
)

type object = map[string]any

var errMissing = errors.New("the response does not contain exactly the requested key")

// A tally collects the outcomes of all clients' requests.
type tally struct {
	began time.Time

	lock       sync.Mutex
	latencies  []time.Duration
	errors     map[string]int
	failed     int
	lastAnswer time.Time
	longestGap time.Duration
}

func newTally() *tally {
	now := time.Now()
	return &tally{began: now, lastAnswer: now, errors: map[string]int{}}
}

func (t *tally) record(sent time.Time, err error) {
	t.lock.Lock()
	defer t.lock.Unlock()
	if err != nil {
		t.failed++
		t.errors[err.Error()]++
		return
	}

	now := time.Now()
	t.latencies = append(t.latencies, now.Sub(sent))
	if gap := now.Sub(t.lastAnswer); gap > t.longestGap {
		t.longestGap = gap
	}
	t.lastAnswer = now
}

func (t *tally) progress() object {
	t.lock.Lock()
	defer t.lock.Unlock()
	return object{
		"phase":          "load",
		"seconds":        time.Since(t.began).Seconds(),
		"answered":       len(t.latencies),
		"failed":         t.failed,
		"longest_gap_us": t.longestGap.Microseconds(),
	}
}

// report must be called after the last request has ended.
func (t *tally) report() object {
	report := t.progress()
	report["errors"] = t.errors
	report["missing"] = t.errors[errMissing.Error()]
	report["watch"] = nil
	if len(t.latencies) == 0 {
		return report
	}

	sort.Slice(t.latencies, func(a, b int) bool { return t.latencies[a] < t.latencies[b] })
	quantiles := object{}
	for name, share := range map[string]float64{"p50": 0.5, "p99": 0.99, "p99.9": 0.999, "max": 1} {
		quantiles[name] = t.latencies[int(share*float64(len(t.latencies)-1))].Microseconds()
	}
	report["latency_us"] = quantiles
	report["per_second"] = float64(len(t.latencies)) / t.lastAnswer.Sub(t.began).Seconds()
	return report
}
