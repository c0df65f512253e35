// hashicorp/raft as a node program (see ../node.py for what it is told and answers).
//
//	benchmarks/peers/build hashicorp
//	python -m benchmarks throughput --against hashicorp
//
// Everything is as the library ships it, with the log cache that Consul puts before its store.
package main

import (
	"flag"
	"io"
	"net"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
)

const logCached = 512 // entries

// counter is the least state machine: it counts.
type counter struct{ applied atomic.Uint64 }

func (c *counter) Apply(*raft.Log) any { return c.applied.Add(1) }

func (c *counter) Snapshot() (raft.FSMSnapshot, error) { return nothing{}, nil }

func (c *counter) Restore(state io.ReadCloser) error { return state.Close() }

type nothing struct{}

func (nothing) Persist(sink raft.SnapshotSink) error { return sink.Close() }

func (nothing) Release() {}

func open(id int, peers []string, dir string, memory bool) (*raft.Raft, *counter) {
	config := raft.DefaultConfig()
	config.LocalID = raft.ServerID(strconv.Itoa(id))
	config.LogOutput = io.Discard

	var logs raft.LogStore
	var stable raft.StableStore
	if memory {
		store := raft.NewInmemStore()
		logs, stable = store, store
	} else {
		store, err := wal.Open(dir)
		must(err)
		logs, err = raft.NewLogCache(logCached, store)
		must(err)
		stable = store
	}
	address, err := net.ResolveTCPAddr("tcp", peers[id])
	must(err)
	transport, err := raft.NewTCPTransport(peers[id], address, 3, patience, io.Discard)
	must(err)
	snapshots := raft.NewInmemSnapshotStore()
	if id == 0 {
		var members raft.Configuration
		for number, peer := range peers {
			members.Servers = append(members.Servers, raft.Server{
				ID: raft.ServerID(strconv.Itoa(number)), Address: raft.ServerAddress(peer),
			})
		}
		must(raft.BootstrapCluster(config, logs, stable, snapshots, transport, members))
	}
	machine := &counter{}
	node, err := raft.NewRaft(config, machine, logs, stable, snapshots, transport)
	must(err)
	return node, machine
}

func main() {
	id := flag.Int("id", 0, "which of the peers this server is")
	peers := flag.String("peers", "", "host:port of every server, comma between")
	dir := flag.String("dir", "", "where the log goes")
	memory := flag.Bool("memory", false, "write nothing to disk")
	flag.Parse()
	node, machine := open(*id, strings.Split(*peers, ","), *dir, *memory)
	say(message{"ev": "ready"})
	obey(
		func() message {
			leads := node.State() == raft.Leader && node.AppliedIndex() > 0
			return message{"ev": "role", "leader": leads, "applied": machine.applied.Load(), "term": 0}
		},
		func(data []byte) error { return node.Apply(data, patience).Error() },
		func() error { return node.VerifyLeader().Error() }, // then the machine here may be read
	)
}
