// memberlist's side of `python -m benchmarks gossip`: N nodes with the LAN profile in one process on
// loopback. Each round joins one more node and kills it. With -serf it measures Serf's user events.
// It prints one JSON object for each measurement.
package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"sort"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/hashicorp/serf/serf"
)

var pk, by, tb uint64 // packets out, UDP bytes out, TCP bytes (both ways, dialer's side)

type cconn struct{ net.Conn }

func (c cconn) Read(b []byte) (int, error) {
	n, e := c.Conn.Read(b)
	atomic.AddUint64(&tb, uint64(n))
	return n, e
}
func (c cconn) Write(b []byte) (int, error) {
	n, e := c.Conn.Write(b)
	atomic.AddUint64(&tb, uint64(n))
	return n, e
}

type tr struct{ *memberlist.NetTransport }

func (t tr) WriteTo(b []byte, a string) (time.Time, error) {
	atomic.AddUint64(&pk, 1)
	atomic.AddUint64(&by, uint64(len(b)))
	return t.NetTransport.WriteTo(b, a)
}
func (t tr) DialTimeout(a string, d time.Duration) (net.Conn, error) {
	c, err := t.NetTransport.DialTimeout(a, d)
	if err != nil {
		return nil, err
	}
	return cconn{c}, nil
}

// memberlist uses these two where the transport has them
func (t tr) WriteToAddress(b []byte, a memberlist.Address) (time.Time, error) {
	return t.WriteTo(b, a.Addr)
}
func (t tr) DialAddressTimeout(a memberlist.Address, d time.Duration) (net.Conn, error) {
	return t.DialTimeout(a.Addr, d)
}

type node struct {
	ml   *memberlist.Memberlist
	mu   sync.Mutex
	seen map[string]time.Time // joined
	gone map[string]time.Time // left / dead
}

func (n *node) NotifyJoin(m *memberlist.Node) {
	n.mu.Lock()
	n.seen[m.Name] = time.Now()
	delete(n.gone, m.Name)
	n.mu.Unlock()
}
func (n *node) NotifyLeave(m *memberlist.Node) {
	n.mu.Lock()
	n.gone[m.Name] = time.Now()
	n.mu.Unlock()
}
func (n *node) NotifyUpdate(m *memberlist.Node) {}
func (n *node) at(m map[string]time.Time, k string) (time.Time, bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	t, ok := m[k]
	return t, ok
}

func start(name string) *node {
	n := &node{seen: map[string]time.Time{}, gone: map[string]time.Time{}}
	c := memberlist.DefaultLANConfig()
	c.Name = name
	c.BindAddr, c.AdvertiseAddr = "127.0.0.1", "127.0.0.1"
	lg := log.New(io.Discard, "", 0)
	nt, err := memberlist.NewNetTransport(&memberlist.NetTransportConfig{BindAddrs: []string{"127.0.0.1"}, BindPort: 0, Logger: lg})
	if err != nil {
		panic(err)
	}
	c.BindPort, c.AdvertisePort = nt.GetAutoBindPort(), nt.GetAutoBindPort()
	c.Transport = tr{nt}
	c.Events = n
	c.Logger = lg
	if n.ml, err = memberlist.Create(c); err != nil {
		panic(err)
	}
	return n
}

func cpu() float64 {
	var r syscall.Rusage
	syscall.Getrusage(0, &r)
	return float64(r.Utime.Sec+r.Stime.Sec) + float64(r.Utime.Usec+r.Stime.Usec)/1e6
}
func out(v map[string]interface{}) { b, _ := json.Marshal(v); os.Stdout.Write(append(b, '\n')) }

func spread(ts []float64) (p50, max float64) { sort.Float64s(ts); return ts[len(ts)/2], ts[len(ts)-1] }

func wait(ns []*node, f func(*node) (time.Time, bool), t0 time.Time, lim time.Duration) []float64 {
	var ts []float64
	for _, n := range ns {
		for {
			if t, ok := f(n); ok {
				ts = append(ts, t.Sub(t0).Seconds())
				break
			}
			if time.Since(t0) > lim {
				return ts
			}
			time.Sleep(time.Millisecond)
		}
	}
	return ts
}

func members(N, rounds int, settle, rest float64) {
	var ns []*node
	t0, c0 := time.Now(), cpu()
	for i := 0; i < N; i++ {
		n := start(fmt.Sprintf("n%d", i))
		ns = append(ns, n)
		if i > 0 {
			if _, err := n.ml.Join([]string{ns[0].ml.LocalNode().FullAddress().Addr}); err != nil {
				panic(err)
			}
		}
	}
	for _, n := range ns {
		for n.ml.NumMembers() < N {
			time.Sleep(time.Millisecond)
		}
	}
	out(map[string]interface{}{"what": "boot one after the other until all know all", "n": N, "secs": time.Since(t0).Seconds(), "cpu_s": cpu() - c0})
	time.Sleep(time.Duration(settle * float64(time.Second)))
	atomic.StoreUint64(&pk, 0)
	atomic.StoreUint64(&by, 0)
	atomic.StoreUint64(&tb, 0)
	c0, t0 = cpu(), time.Now()
	time.Sleep(time.Duration(rest * float64(time.Second)))
	d := time.Since(t0).Seconds() * float64(N)
	out(map[string]interface{}{"what": "at rest, per node", "n": N, "udp_packets_s": float64(atomic.LoadUint64(&pk)) / d,
		"udp_bytes_s": float64(atomic.LoadUint64(&by)) / d, "tcp_bytes_s": float64(atomic.LoadUint64(&tb)) / d, "cpu_pct": (cpu() - c0) / d * 100})
	for k := 0; k < rounds; k++ {
		name := fmt.Sprintf("j%d", k)
		t0 := time.Now()
		n := start(name)
		if _, err := n.ml.Join([]string{ns[k%N].ml.LocalNode().FullAddress().Addr}); err != nil {
			panic(err)
		}
		ts := wait(ns, func(m *node) (time.Time, bool) { return m.at(m.seen, name) }, t0, 60*time.Second)
		p50, max := spread(ts)
		out(map[string]interface{}{"what": "join known", "n": N, "trial": k, "known_by": len(ts), "p50_s": p50, "all_s": max})
		time.Sleep(time.Second)
		t0 = time.Now()
		n.ml.Shutdown() // no Leave: sockets close, as in a crash
		ts = wait(ns, func(m *node) (time.Time, bool) { return m.at(m.gone, name) }, t0, 120*time.Second)
		p50, max = spread(ts)
		out(map[string]interface{}{"what": "killed, marked dead", "n": N, "trial": k, "known_by": len(ts), "p50_s": p50, "all_s": max})
	}
}

func events(N, trials int) {
	type sn struct {
		s  *serf.Serf
		ch chan serf.Event
		mu sync.Mutex
		at map[string]time.Time
	}
	var ns []*sn
	for i := 0; i < N; i++ {
		c := serf.DefaultConfig()
		c.Init()
		c.NodeName = fmt.Sprintf("s%d", i)
		c.MemberlistConfig.BindAddr, c.MemberlistConfig.AdvertiseAddr = "127.0.0.1", "127.0.0.1"
		c.MemberlistConfig.BindPort = 0
		l, _ := net.Listen("tcp", "127.0.0.1:0")
		p := l.Addr().(*net.TCPAddr).Port
		l.Close()
		c.MemberlistConfig.BindPort, c.MemberlistConfig.AdvertisePort = p, p
		c.LogOutput, c.MemberlistConfig.LogOutput = io.Discard, io.Discard
		n := &sn{ch: make(chan serf.Event, 4096), at: map[string]time.Time{}}
		c.EventCh = n.ch
		s, err := serf.Create(c)
		if err != nil {
			panic(err)
		}
		n.s = s
		go func() {
			for e := range n.ch {
				if u, ok := e.(serf.UserEvent); ok {
					n.mu.Lock()
					n.at[u.Name] = time.Now()
					n.mu.Unlock()
				}
			}
		}()
		if i > 0 {
			if _, err := s.Join([]string{fmt.Sprintf("127.0.0.1:%d", ns[0].s.LocalMember().Port)}, true); err != nil {
				panic(err)
			}
		}
		ns = append(ns, n)
	}
	for _, n := range ns {
		for n.s.NumNodes() < N {
			time.Sleep(5 * time.Millisecond)
		}
	}
	time.Sleep(5 * time.Second)
	for k := 0; k < trials; k++ {
		name := fmt.Sprintf("e%d", k)
		t0 := time.Now()
		ns[k%N].s.UserEvent(name, make([]byte, 128), false)
		var ts []float64
		for _, n := range ns {
			for {
				n.mu.Lock()
				t, ok := n.at[name]
				n.mu.Unlock()
				if ok {
					ts = append(ts, t.Sub(t0).Seconds())
					break
				}
				if time.Since(t0) > 30*time.Second {
					break
				}
				time.Sleep(time.Millisecond)
			}
		}
		p50, max := spread(ts)
		out(map[string]interface{}{"what": "serf user event", "n": N, "trial": k, "known_by": len(ts), "p50_s": p50, "all_s": max})
		time.Sleep(time.Second)
	}
}

func main() {
	n := flag.Int("n", 50, "")
	rounds := flag.Int("rounds", 5, "")
	settle := flag.Float64("settle", 10, "")
	rest := flag.Float64("rest", 20, "")
	sf := flag.Bool("serf", false, "")
	flag.Parse()
	if *sf {
		events(*n, *rounds)
	} else {
		members(*n, *rounds, *settle, *rest)
	}
}
