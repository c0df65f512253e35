// The load generator of `python -m benchmarks consul`. It takes one job as JSON, and prints one result as JSON. Linux only.
//
// It has its own small HTTP and DNS clients, so that it takes little of the processor from the servers.
// Every answer is checked, and the first wrong one ends the job with an error and without figures.
package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"regexp"
	"sort"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"
)

// A Request is a pattern: {n} stands for the number of the operation, and {n/A%B} for a quotient or remainder of it.
type Request struct {
	Addr, Method, Path, Body string
	Want                     string // The answer's body must have this text...
	Times                    int    // ...exactly so often, which is also the length of its JSON list.
	Header                   string // After the warm-up the answer must have this header line (lower case).
}

var job struct {
	Mode        string
	Pids        map[string][]int // The processes whose processor time is counted, by role.
	Conns       int
	Warm, Secs  float64
	Count       int64 // If set, so many operations are made, however long they take.
	Do          Request
	Then        *Request // Repeated after each operation until its answer is right.
	ReadBack    bool     // Each connection writes keys of its own, and its last value is read at the end.
	Watch       *Request
	Watchers    int
	Name        string // DNS: the name, the type, and the number of records that are expected.
	Type, Recs  int
	Addrs       []string // Failover: the survivors, the leader's process, and the signal for it.
	Victim, Sig int
}

const patience = 30 * time.Second

var failed sync.Once

func fail(format string, args ...any) {
	failed.Do(func() {
		json.NewEncoder(os.Stdout).Encode(map[string]string{"error": fmt.Sprintf(format, args...)})
		os.Exit(1)
	})
}

func must(err error) {
	if err != nil {
		fail("%v", err)
	}
}

// Processor time.

// cpu returns seconds by role. A process's clock has the same sum as /proc/PID/stat, in nanoseconds instead of ticks.
func cpu() map[string]float64 {
	used := map[string]float64{}
	for role, pids := range job.Pids {
		for _, pid := range pids {
			var t syscall.Timespec
			if _, _, e := syscall.Syscall(syscall.SYS_CLOCK_GETTIME, uintptr(^pid<<3|2), uintptr(unsafe.Pointer(&t)), 0); e != 0 {
				fail("process %d has ended", pid)
			}
			used[role] += float64(t.Nano()) / 1e9
		}
	}
	return used
}

func allButCaller(used map[string]float64) (sum float64) {
	for role, seconds := range used {
		if role != "caller" {
			sum += seconds
		}
	}
	return
}

func perOperation(out map[string]any, before map[string]float64, ops int) {
	after := cpu()
	for role := range after {
		out["cpu_us_"+role] = (after[role] - before[role]) * 1e6 / float64(ops)
	}
	out["cpu_us"] = (allButCaller(after) - allButCaller(before)) * 1e6 / float64(ops)
}

// quiet waits until the cluster uses less than a seventh of a core, which means that it has taken in all queries.
func quiet() {
	for end := time.Now().Add(patience); time.Now().Before(end); {
		before := allButCaller(cpu())
		time.Sleep(70 * time.Millisecond)
		if allButCaller(cpu())-before < 0.01 {
			return
		}
	}
	fail("the cluster does not come to rest")
}

// Patterns.

type piece struct {
	text     string
	div, mod int64
}
type pattern []piece

var hole = regexp.MustCompile(`\{n(?:/(\d+))?(?:%(\d+))?\}`)

func compile(text string) (p pattern) {
	for {
		m := hole.FindStringSubmatch(text)
		if m == nil {
			return append(p, piece{text: text})
		}
		div, _ := strconv.ParseInt(m[1], 10, 64)
		mod, _ := strconv.ParseInt(m[2], 10, 64)
		before, rest, _ := strings.Cut(text, m[0])
		p, text = append(p, piece{before, max(div, 1), mod}), rest
	}
}

func (p pattern) fill(to []byte, n int64) []byte {
	for _, segment := range p {
		to = append(to, segment.text...)
		if segment.div > 0 {
			k := n / segment.div
			if segment.mod > 0 {
				k %= segment.mod
			}
			to = strconv.AppendInt(to, k, 10)
		}
	}
	return to
}

// HTTP/1.1, one request at a time on a connection that is kept.

type client struct {
	Request
	conn                  net.Conn
	in                    *bufio.Reader
	path, content, want   pattern
	out, scratch, body    []byte
	status                int
	index                 string
	hasHeader, parsedOnce bool
}

func dial(r Request) (*client, error) {
	conn, err := net.DialTimeout("tcp", r.Addr, patience)
	if err != nil {
		return nil, err
	}
	return &client{Request: r, conn: conn, in: bufio.NewReader(conn), path: compile(r.Path), content: compile(r.Body), want: compile(r.Want)}, nil
}

func connect(r Request) *client {
	c, err := dial(r)
	must(err)
	return c
}

func (c *client) send(n int64, query string, limit time.Duration) error {
	c.scratch = c.content.fill(c.scratch[:0], n)
	o := c.path.fill(append(append(c.out[:0], c.Method...), " /v1/"...), n)
	o = append(append(append(o, query...), " HTTP/1.1\r\nHost: "...), c.Addr...)
	o = append(o, "\r\nUser-Agent: load"...)
	if c.Method != "GET" {
		o = strconv.AppendInt(append(o, "\r\nContent-Length: "...), int64(len(c.scratch)), 10)
	}
	c.out = append(append(o, "\r\n\r\n"...), c.scratch...)
	c.conn.SetDeadline(time.Now().Add(limit))
	_, err := c.conn.Write(c.out)
	return err
}

func (c *client) receive() error {
	line, err := c.in.ReadSlice('\n')
	if err != nil {
		return err
	}
	if len(line) < 12 {
		return fmt.Errorf("no status line: %q", line)
	}
	c.status, _ = strconv.Atoi(string(line[9:12]))
	c.body, c.hasHeader = c.body[:0], false
	length, chunked := 0, false
	for {
		if line, err = c.in.ReadSlice('\n'); err != nil {
			return err
		}
		if line = bytes.TrimSpace(line); len(line) == 0 {
			break
		}
		for i, b := range line {
			if 'A' <= b && b <= 'Z' {
				line[i] = b + 'a' - 'A'
			}
		}
		c.hasHeader = c.hasHeader || string(line) == c.Header
		switch name, value, _ := bytes.Cut(line, []byte(": ")); string(name) {
		case "content-length":
			length, _ = strconv.Atoi(string(value))
		case "transfer-encoding":
			chunked = true
		case "x-consul-index":
			c.index = string(value)
		}
	}
	if !chunked {
		return c.read(length)
	}
	for {
		if line, err = c.in.ReadSlice('\n'); err != nil {
			return err
		}
		size, err := strconv.ParseInt(string(bytes.TrimSpace(line)), 16, 32)
		if err == nil {
			err = c.read(int(size))
		}
		if err == nil {
			_, err = c.in.Discard(2)
		}
		if err != nil || size == 0 {
			return err
		}
	}
}

func (c *client) read(size int) error {
	had := len(c.body)
	c.body = append(c.body, make([]byte, size)...)
	_, err := io.ReadFull(c.in, c.body[had:])
	return err
}

// check compares the answer with what is wanted. The first list on each connection is also parsed as a whole.
func (c *client) check(n int64) error {
	if c.status != 200 {
		return fmt.Errorf("%s: status %d: %.200s", c.Path, c.status, c.body)
	}
	if c.Want == "" {
		return nil
	}
	c.scratch = c.want.fill(c.scratch[:0], n)
	if found := bytes.Count(c.body, c.scratch); found != c.Times {
		return fmt.Errorf("%s: %q is there %d times, not %d: %.200s", c.Path, c.scratch, found, c.Times, c.body)
	}
	if c.body[0] == '[' && !c.parsedOnce {
		var list []json.RawMessage
		if err := json.Unmarshal(c.body, &list); err != nil || len(list) != c.Times {
			return fmt.Errorf("%s: a list of %d, not %d (%v)", c.Path, len(list), c.Times, err)
		}
		c.parsedOnce = true
	}
	return nil
}

func (c *client) ask(n int64, limit time.Duration) error {
	if err := c.send(n, "", limit); err != nil {
		return err
	}
	if err := c.receive(); err != nil {
		return err
	}
	return c.check(n)
}

// The closed loop.

func together(count int, do func(int)) {
	var all sync.WaitGroup
	for i := 0; i < count; i++ {
		all.Add(1)
		go func() { defer all.Done(); do(i) }()
	}
	all.Wait()
}

func percentile(sorted []float64, share float64) float64 {
	return sorted[int(share*float64(len(sorted)))]
}

// loop runs a warm-up and then the window. Nothing is in flight at either end of the window, so slow operations are counted exactly.
func loop(operation func(caller int, n int64, measured bool)) map[string]any {
	var next atomic.Int64
	phase := func(seconds float64, measured bool) (all []float64) {
		end, times := time.Now().Add(time.Duration(seconds*1e9)), make([][]float64, job.Conns)
		together(job.Conns, func(i int) {
			for t := time.Now(); job.Count > 0 || t.Before(end) || times[i] == nil; {
				n := next.Add(1) - 1
				if job.Count > 0 && n >= job.Count {
					return
				}
				operation(i, n, measured)
				now := time.Now()
				times[i], t = append(times[i], now.Sub(t).Seconds()*1e3), now
			}
		})
		for _, some := range times {
			all = append(all, some...)
		}
		return
	}
	if job.Count == 0 {
		phase(job.Warm, false)
	}
	before, begun := cpu(), time.Now()
	times := phase(job.Secs, true)
	out := map[string]any{"ops": len(times), "per_s": float64(len(times)) / time.Since(begun).Seconds()}
	perOperation(out, before, len(times))
	sort.Float64s(times)
	out["p50_ms"], out["p99_ms"], out["total"] = percentile(times, 0.5), percentile(times, 0.99), next.Load()
	return out
}

// Modes.

func requests() map[string]any {
	wake := func() {}
	if job.Watch != nil {
		wake = park()
	}
	callers, followers, last := make([]*client, job.Conns), make([]*client, job.Conns), make([]int64, job.Conns)
	for i := range callers {
		callers[i], last[i] = connect(job.Do), int64(i)
		if job.Then != nil {
			followers[i] = connect(*job.Then)
		}
	}
	out := loop(func(i int, n int64, measured bool) {
		c := callers[i]
		if job.ReadBack {
			last[i] += int64(job.Conns)
			n = last[i]
		}
		must(c.ask(n, patience))
		if measured && c.Header != "" && !c.hasHeader {
			fail("%s: the header %q is missing", c.Path, c.Header)
		}
		for end := time.Now().Add(patience); job.Then != nil; time.Sleep(time.Millisecond) {
			if err := followers[i].ask(n, patience); err == nil {
				break
			} else if followers[i].status != 200 || time.Now().After(end) {
				must(err)
			}
		}
	})
	out["bytes"] = len(callers[0].body)
	if job.ReadBack {
		reader := connect(Request{Addr: job.Do.Addr, Method: "GET", Path: job.Do.Path + "?raw&consistent", Want: job.Do.Body, Times: 1})
		for _, n := range last {
			must(reader.ask(n, patience))
		}
	}
	wake()
	return out
}

// watchers opens the connections, and reads once on each to learn the index.
func watchers() []*client {
	all := make([]*client, job.Watchers)
	together(16, func(first int) {
		for i := first; i < len(all); i += 16 {
			all[i] = connect(*job.Watch)
			must(all[i].ask(int64(i), patience))
		}
	})
	return all
}

func (c *client) block(n int) { must(c.send(int64(n), "?wait=5m&index="+c.index, 10*patience)) }

// park starts a blocking query for each key. The function that it returns proves that they have waited, and that they can be woken.
func park() func() {
	all, woken := watchers(), make(chan int, job.Watchers)
	for i, c := range all {
		c.block(i)
		go func() { must(c.receive()); woken <- i }()
	}
	quiet()
	return func() {
		if len(woken) > 0 {
			fail("%d blocking queries ended without a change", len(woken))
		}
		writer := connect(Request{Addr: job.Do.Addr, Method: "PUT", Path: job.Watch.Path, Body: "new", Want: "true", Times: 1})
		for i := 0; i < len(all); i += max(1, len(all)/10) {
			must(writer.ask(int64(i), patience))
			select {
			case k := <-woken:
				if k != i || !bytes.Contains(all[k].body, []byte(`"bmV3"`)) {
					fail("a change of key %d woke query %d: %.200s", i, k, all[k].body)
				}
			case <-time.After(patience):
				fail("a change of key %d woke nothing", i)
			}
		}
	}
}

// fanout changes what all watchers wait for. Each asks again as soon as it has an answer, as real clients do.
func fanout() map[string]any {
	var change atomic.Int64
	all, seen, writer := watchers(), make(chan time.Time, job.Watchers), connect(job.Do)
	for _, c := range all {
		c.block(0)
		go func() {
			for had := int64(0); ; {
				must(c.receive())
				now, n := time.Now(), change.Load()
				must(c.check(0))
				c.block(0)
				if n > had && bytes.Contains(c.body, fmt.Appendf(nil, `"change-%d-of-%s"`, n, job.Name)) {
					had = n
					seen <- now
				}
			}
		}()
	}
	quiet()
	before := cpu()
	var first, middle, last []float64
	for n := int64(1); n <= job.Count; n++ {
		change.Store(n)
		begun, times := time.Now(), []float64{}
		must(writer.ask(n, patience))
		for range all {
			select {
			case t := <-seen:
				times = append(times, t.Sub(begun).Seconds()*1e3)
			case <-time.After(patience):
				fail("only %d of %d blocking queries saw change %d", len(times), len(all), n)
			}
		}
		sort.Float64s(times)
		first, middle, last = append(first, times[0]), append(middle, percentile(times, 0.5)), append(last, times[len(times)-1])
		quiet()
	}
	out := map[string]any{"ops": int(job.Count) * len(all)}
	perOperation(out, before, int(job.Count)*len(all))
	for name, values := range map[string][]float64{"first_ms": first, "middle_ms": middle, "last_ms": last} {
		sort.Float64s(values)
		out[name] = percentile(values, 0.5)
	}
	return out
}

// queries asks by UDP with EDNS, so that both systems send all records.
func queries() map[string]any {
	query := []byte{0, 0, 1, 0, 0, 1, 0, 0, 0, 0, 0, 1}
	for _, label := range strings.Split(job.Name, ".") {
		query = append(append(query, byte(len(label))), label...)
	}
	query = append(query, 0, 0, byte(job.Type), 0, 1)
	records := len(query)
	query = append(query, 0, 0, 41, 16, 0, 0, 0, 0, 0, 0, 0)
	conns, own, buffers := make([]net.Conn, job.Conns), make([][]byte, job.Conns), make([][]byte, job.Conns)
	for i := range conns {
		var err error
		conns[i], err = net.Dial("udp", job.Do.Addr)
		must(err)
		own[i], buffers[i] = bytes.Clone(query), make([]byte, 4096)
	}
	var size atomic.Int64
	out := loop(func(i int, n int64, _ bool) {
		binary.BigEndian.PutUint16(own[i], uint16(n))
		conns[i].SetDeadline(time.Now().Add(5 * time.Second))
		_, err := conns[i].Write(own[i])
		must(err)
		length, err := conns[i].Read(buffers[i])
		must(err)
		answer := buffers[i][:length]
		word := func(at int) int {
			if at+2 > length {
				fail("a DNS answer is too short: %x", answer)
			}
			return int(binary.BigEndian.Uint16(answer[at:]))
		}
		// It must be a response with code 0 that is not truncated. SRV records must come with their addresses.
		if word(0) != int(uint16(n)) || word(2)&0x820f != 0x8000 || word(6) != job.Recs || job.Type == 33 && word(10) < job.Recs {
			fail("a wrong DNS answer: flags %04x, %d records, %d additional", word(2), word(6), word(10))
		}
		for at, k := records, 0; k < job.Recs; k++ {
			for word(at)>>8 != 0 && word(at)>>14 != 3 {
				at += 1 + word(at)>>8
			}
			at += 1 + word(at)>>15
			if word(at) != job.Type {
				fail("a DNS record of type %d, not %d", word(at), job.Type)
			}
			at += 10 + word(at+8)
		}
		size.Store(int64(length))
	})
	out["bytes"] = size.Load()
	return out
}

// failover signals the leader, and starts a write at each survivor every 20 ms until one of them is acknowledged.
func failover() map[string]any {
	write := func(addr string, n int64) error {
		r := job.Do
		r.Addr = addr
		c, err := dial(r)
		if err != nil {
			return err
		}
		defer c.conn.Close()
		return c.ask(n, time.Second)
	}
	for _, addr := range job.Addrs {
		must(write(addr, 0))
	}
	done := make(chan time.Time, 1<<16)
	must(syscall.Kill(job.Victim, syscall.Signal(job.Sig)))
	begun := time.Now()
	for n := int64(1); time.Since(begun) < patience; n++ {
		select {
		case t := <-done:
			return map[string]any{"gap_ms": t.Sub(begun).Seconds() * 1e3}
		case <-time.After(20 * time.Millisecond):
		}
		for _, addr := range job.Addrs {
			go func() {
				if write(addr, n) == nil {
					done <- time.Now()
				}
			}()
		}
	}
	fail("no write within %v", patience)
	return nil
}

func main() {
	must(json.Unmarshal([]byte(os.Args[1]), &job))
	if job.Pids == nil {
		job.Pids = map[string][]int{}
	}
	job.Pids["caller"] = []int{os.Getpid()}
	out := map[string]func() map[string]any{"http": requests, "fanout": fanout, "dns": queries, "failover": failover}[job.Mode]()
	failed.Do(func() { json.NewEncoder(os.Stdout).Encode(out) })
}
