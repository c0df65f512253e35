// etcd's raft alone, as `python -m benchmarks core` runs ours: three servers in one thread, messages
// handed over in memory, each batch applied by all three before the next. Prints commands per second.
//
//	benchmarks/peers/build raftcore
//	benchmarks/peers/bin/raftcore -batch 100
package main

import (
	"flag"
	"fmt"
	"io"
	"log"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

const (
	servers      = 3
	size         = 128    // bytes of a command
	compactAfter = 10_000 // entries
)

type server struct {
	node    *raft.RawNode
	storage *raft.MemoryStorage
	applied uint64
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func open(id uint64) *server {
	storage := raft.NewMemoryStorage()
	members := &raftpb.ConfState{}
	for peer := uint64(1); peer <= servers; peer++ {
		members.Voters = append(members.Voters, peer)
	}
	metadata := &raftpb.SnapshotMetadata{Index: new(uint64(1)), Term: new(uint64(1)), ConfState: members}
	must(storage.ApplySnapshot(&raftpb.Snapshot{Metadata: metadata}))
	node, err := raft.NewRawNode(&raft.Config{
		ID: id, ElectionTick: 10, HeartbeatTick: 1, Storage: storage, Applied: 1,
		MaxSizePerMsg: 1 << 20, MaxInflightMsgs: 256,
		Logger: &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	})
	must(err)
	return &server{node: node, storage: storage, applied: 1}
}

// settle hands messages over until nobody has anything left to do.
func settle(group []*server) {
	for busy := true; busy; {
		busy = false
		for _, each := range group {
			if !each.node.HasReady() {
				continue
			}
			busy = true
			ready := each.node.Ready()
			must(each.storage.Append(ready.Entries))
			for _, message := range ready.Messages {
				must(group[message.GetTo()-1].node.Step(message))
			}
			if count := len(ready.CommittedEntries); count > 0 {
				each.applied = ready.CommittedEntries[count-1].GetIndex()
			}
			each.node.Advance(ready)
			if first, _ := each.storage.FirstIndex(); each.applied > first+compactAfter {
				must(each.storage.Compact(each.applied - compactAfter/10))
			}
		}
	}
}

func main() {
	batch := flag.Int("batch", 100, "commands proposed at a time, in one message")
	seconds := flag.Float64("seconds", 1, "how long to measure")
	flag.Parse()
	group := []*server{open(1), open(2), open(3)}
	must(group[0].node.Campaign())
	settle(group)
	data := make([]byte, size)
	before, begun := group[0].applied, time.Now()
	for time.Since(begun).Seconds() < *seconds {
		proposal := make([]*raftpb.Entry, *batch)
		for number := range proposal {
			proposal[number] = &raftpb.Entry{Data: data}
		}
		must(group[0].node.Step(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(uint64(1)), Entries: proposal}))
		settle(group)
	}
	elapsed := time.Since(begun).Seconds()
	for _, each := range group[1:] {
		if each.applied+uint64(*batch) < group[0].applied {
			log.Fatal("a follower is behind")
		}
	}
	fmt.Printf("%.0f commands/s in batches of %d\n", float64(group[0].applied-before)/elapsed, *batch)
}
