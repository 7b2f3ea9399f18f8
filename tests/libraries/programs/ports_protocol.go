// What the Go programs of test_ports.py share: its variables, its requests and its replies.
package main

import (
	"bufio"
	"fmt"
	"os"
	"strconv"
	"strings"
	"time"
)

const script = "return redis.call('GET', KEYS[1]) + redis.call('GET', KEYS[2])"

var (
	mode        = os.Getenv("MODE")
	addresses   = strings.Split(os.Getenv("ADDRESSES"), ",")
	database, _ = strconv.Atoi(os.Getenv("DATABASE"))
	masterName  = os.Getenv("MASTER_NAME")
	name        = os.Getenv("CLIENT")
	// Two keys of one slot.
	first, second = "{" + name + "}:first", "{" + name + "}:second"
	// The subscriber passes its messages on.
	messages = make(chan string, 1000)
)

// A client panics when a command fails.
type client interface {
	usual()
	count() (size, scanned int)
	push(key, value string)
	publish(text string)
}

// spreadKeys returns keys of many slots.
func spreadKeys() (keys []string) {
	for number := 0; number < 20; number++ {
		keys = append(keys, fmt.Sprintf("%s:%d", name, number))
	}
	return keys
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func expect(what string, found, expected any) {
	if fmt.Sprint(found) != fmt.Sprint(expected) {
		panic(fmt.Sprintf("%s gives %v instead of %v", what, found, expected))
	}
}

func waitMessage(text string) {
	for deadline := time.After(2 * time.Second); ; {
		select {
		case message := <-messages:
			if message == text {
				return
			}
		case <-deadline:
			panic("no message")
		}
	}
}

func answer(c client, words []string) (reply string) {
	defer func() {
		if reason := recover(); reason != nil {
			reply = "failed: " + strings.ReplaceAll(fmt.Sprint(reason), "\n", " ")
		}
	}()
	switch words[0] {
	case "usual":
		c.usual()
	case "count":
		return fmt.Sprint(c.count())
	case "push":
		c.push(words[1], words[2])
	case "echo":
		c.publish(words[1])
		waitMessage(words[1])
	default:
		panic("unknown request")
	}
	return "ok"
}

func serve(c client) {
	fmt.Println("ready")
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		fmt.Println(answer(c, strings.Fields(lines.Text())))
	}
}
