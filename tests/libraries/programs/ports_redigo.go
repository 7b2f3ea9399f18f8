// redigo for test_ports.py, with FZambia/sentinel and with redisc for clusters. It is built with ports_protocol.go.
package main

import (
	"fmt"
	"time"

	"github.com/FZambia/sentinel"
	"github.com/gomodule/redigo/redis"
	"github.com/mna/redisc"
)

type redigo struct {
	pool    *redis.Pool
	cluster *redisc.Cluster
}

func dial(address string) (redis.Conn, error) { return redis.Dial("tcp", address) }

func connect() redigo {
	if mode == "shard" {
		cluster := &redisc.Cluster{
			StartupNodes: addresses,
			CreatePool: func(address string, _ ...redis.DialOption) (*redis.Pool, error) {
				return &redis.Pool{MaxIdle: 2, Dial: func() (redis.Conn, error) { return dial(address) }}, nil
			},
		}
		check(cluster.Refresh())
		return redigo{cluster: cluster}
	}
	master := func() (string, error) { return addresses[0], nil }
	if mode == "sentinel" {
		master = (&sentinel.Sentinel{Addrs: addresses, MasterName: masterName, Dial: dial}).MasterAddr
	}
	return redigo{pool: &redis.Pool{MaxIdle: 2, Dial: func() (redis.Conn, error) {
		address, err := master()
		if err != nil {
			return nil, err
		}
		return redis.Dial("tcp", address, redis.DialDatabase(database))
	}}}
}

func (c redigo) connection(key string) redis.Conn {
	if c.cluster == nil {
		return c.pool.Get()
	}
	connection := c.cluster.Get()
	// After an error, the first command binds it.
	_ = redisc.BindConn(connection, key)
	return connection
}

func (c redigo) do(command, key string, arguments ...any) (any, error) {
	connection := c.connection(key)
	defer connection.Close()
	return connection.Do(command, append([]any{key}, arguments...)...)
}

func (c redigo) masters() (connections []redis.Conn) {
	connection := c.connection(name)
	if c.cluster == nil {
		return []redis.Conn{connection}
	}
	defer connection.Close()
	seen := map[string]bool{}
	for _, slots := range must(redis.Values(connection.Do("CLUSTER", "SLOTS"))) {
		master := slots.([]any)[2].([]any)
		if address := fmt.Sprintf("%s:%d", master[0], master[1]); !seen[address] {
			seen[address] = true
			connections = append(connections, must(dial(address)))
		}
	}
	return connections
}

func (c redigo) usual() {
	keys := spreadKeys()
	for _, key := range keys {
		must(c.do("SET", key, key))
		expect("GET", must(redis.String(c.do("GET", key))), key)
	}
	connection := c.connection(first)
	defer connection.Close()
	if c.cluster == nil {
		expect("MGET", must(redis.Strings(connection.Do("MGET", redis.Args{}.AddFlat(keys)...))), keys)
		expect("ROLE is master", sentinel.TestRole(connection, "master"), true)
	}
	check(connection.Send("MULTI"))
	check(connection.Send("SET", first, 1))
	check(connection.Send("SET", second, 2))
	expect("EXEC", must(redis.Strings(connection.Do("EXEC"))), "[OK OK]")
	expect("MGET", must(redis.Ints(connection.Do("MGET", first, second))), "[1 2]")
	expect("the script", must(redis.NewScript(2, script).Do(connection, first, second)), 3)
}

func (c redigo) count() (size, scanned int) {
	for _, master := range c.masters() {
		defer master.Close()
		size += must(redis.Int(master.Do("DBSIZE")))
		for cursor, keys := "0", []string{}; ; {
			must(redis.Scan(must(redis.Values(master.Do("SCAN", cursor))), &cursor, &keys))
			scanned += len(keys)
			if cursor == "0" {
				break
			}
		}
	}
	return size, scanned
}

func (c redigo) push(key, value string) { must(c.do("RPUSH", key, value)) }

func (c redigo) publish(text string) { must(c.do("PUBLISH", name, text)) }

// listen returns when it loses its connection.
func (c redigo) listen() {
	subscriber := redis.PubSubConn{Conn: c.connection(name)}
	defer subscriber.Close()
	for err := subscriber.Subscribe(name); err == nil; {
		switch received := subscriber.Receive().(type) {
		case redis.Message:
			messages <- string(received.Data)
		case error:
			err = received
		}
	}
}

func main() {
	c := connect()
	go func() {
		for ; ; time.Sleep(100 * time.Millisecond) {
			c.listen()
		}
	}()
	serve(c)
}
