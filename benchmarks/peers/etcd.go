// etcd as a node program (see ../node.py for what it is told and answers): each starts one server,
// and the leader's one also is its client, by etcd's own library over 16 connections.
//
//	benchmarks/peers/build etcd
//	python -m benchmarks throughput --against etcd
package main

import (
	"context"
	"flag"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	connections = 16
	keys        = 10_000
)

// start runs a server, which is killed when we are, and returns where it listens for clients.
func start(id int, peers []string, dir string) (string, *exec.Cmd) {
	cluster := make([]string, len(peers))
	for number, peer := range peers {
		cluster[number] = fmt.Sprintf("n%d=http://%s", number, peer)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	must(err)
	client := listener.Addr().String()
	must(listener.Close())
	self, err := os.Executable()
	must(err)
	server := exec.Command(self+"-server", "--name", "n"+strconv.Itoa(id), "--data-dir", filepath.Join(dir, "etcd"),
		"--listen-client-urls", "http://"+client, "--advertise-client-urls", "http://"+client,
		"--listen-peer-urls", "http://"+peers[id], "--initial-advertise-peer-urls", "http://"+peers[id],
		"--initial-cluster", strings.Join(cluster, ","), "--log-level", "error", "--logger", "zap")
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	must(server.Start())
	return client, server
}

func main() {
	id := flag.Int("id", 0, "which of the peers this server is")
	peers := flag.String("peers", "", "host:port of every server, comma between")
	dir := flag.String("dir", "", "where the log goes")
	flag.Parse()
	address, server := start(*id, strings.Split(*peers, ","), *dir)

	clients := make([]*clientv3.Client, connections)
	for number := range clients {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{address}})
		must(err)
		clients[number] = client
	}
	var turn atomic.Uint64
	next := func() (*clientv3.Client, string) {
		number := turn.Add(1)
		return clients[number%connections], fmt.Sprintf("k%07d", number%keys)
	}
	say(message{"ev": "ready", "pids": []int{os.Getpid(), server.Process.Pid}})
	obey(
		func() message {
			enough, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			status, err := clients[0].Status(enough, address)
			leads := err == nil && status.Leader == status.Header.MemberId
			return message{"ev": "role", "leader": leads, "applied": turn.Load(), "term": 0}
		},
		func(data []byte) error {
			enough, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			client, key := next()
			_, err := client.Put(enough, key, string(data))
			return err
		},
		func() error {
			client, key := next()
			_, err := client.Get(context.Background(), key)
			return err
		},
	)
}
