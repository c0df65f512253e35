// A client of etcd for `python -m benchmarks failover --clients`. It prints the time of each
// acknowledged write, and of each change that its watch reports.
//
//	etcd-probe LEADER OTHER...
//
// The settings favour a quick recovery: a write is given up after a second, the keepalive is the
// shortest that gRPC allows, and the watch leaves a server that has no leader.
package main

import (
	"context"
	"fmt"
	"os"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
)

func report(what string) {
	fmt.Printf("%s %.3f\n", what, float64(time.Now().UnixMicro())/1e6)
}

func watch(client *clientv3.Client, begun chan<- bool) {
	next := int64(0)
	for {
		ctx := clientv3.WithRequireLeader(context.Background())
		for reply := range client.Watch(ctx, "probe", clientv3.WithRev(next), clientv3.WithCreatedNotify()) {
			select {
			case begun <- true:
			default:
			}
			for _, event := range reply.Events {
				next = event.Kv.ModRevision + 1
				report("watch")
			}
		}
		time.Sleep(50 * time.Millisecond)
	}
}

func main() {
	// The watch begins at the leader, as ours does. Afterwards the client knows all servers.
	client, err := clientv3.New(clientv3.Config{
		Endpoints:            os.Args[1:2],
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: time.Second,
		Logger:               zap.NewNop(),
	})
	if err != nil {
		panic(err)
	}
	begun := make(chan bool, 1)
	go watch(client, begun)
	<-begun
	client.SetEndpoints(os.Args[1:]...)
	for {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		if _, err := client.Put(ctx, "probe", "x"); err == nil {
			report("write")
		}
		cancel()
		time.Sleep(50 * time.Millisecond)
	}
}
