// Command pod is all that the tests' container image holds: the pause container of every pod, a server, and a client.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"
)

const usage = `usage: pod pause
       pod serve          answers on port 8080 with the name of its node (NODE_NAME)
                          /?bytes=N         with N zeros
                          /reach?name=NAME  with the answers of all servers that NAME resolves to
       pod record FILE    appends "start" to FILE, and "stop" once it gets SIGTERM
       pod get URL        prints an answer, or how long a large one took
       pod resolve NAME FILE   resolves NAME ten times a second; appends "start", then the time of each answer, to FILE`

func main() {
	if err := run(os.Args[1:]); err != nil {
		fmt.Fprintln(os.Stderr, "pod:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	switch {
	case len(args) == 1 && args[0] == "pause":
		return pause()
	case len(args) == 1 && args[0] == "serve":
		return serve()
	case len(args) == 2 && args[0] == "record":
		return record(args[1])
	case len(args) == 2 && args[0] == "get":
		return get(args[1])
	case len(args) == 3 && args[0] == "resolve":
		return resolve(args[1], args[2])
	}
	return errors.New(usage)
}

// pause reaps what other containers of the pod leave, where they share processes.
func pause() error {
	signals := make(chan os.Signal, 8)
	signal.Notify(signals, syscall.SIGTERM, syscall.SIGINT, syscall.SIGCHLD)
	for s := range signals {
		if s != syscall.SIGCHLD {
			return nil
		}
		for pid := 1; pid > 0; {
			pid, _ = syscall.Wait4(-1, nil, syscall.WNOHANG, nil) // no child is no error
		}
	}
	return nil
}

func record(path string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	log, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	fmt.Fprintln(log, "start")
	<-ctx.Done()
	fmt.Fprintln(log, "stop")
	return nil
}

const port = "8080"

func serve() error {
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		if n, err := strconv.ParseInt(r.URL.Query().Get("bytes"), 10, 64); err == nil {
			_, _ = io.CopyN(w, zeros{}, n) // the client may go
			return
		}
		fmt.Fprintln(w, os.Getenv("NODE_NAME"))
	})
	http.HandleFunc("/reach", func(w http.ResponseWriter, r *http.Request) {
		answers, err := reach(r.Context(), r.URL.Query().Get("name"))
		if err != nil {
			w.WriteHeader(http.StatusBadGateway)
			fmt.Fprintln(w, err)
			return
		}
		fmt.Fprint(w, strings.Join(answers, ""))
	})
	server := &http.Server{Addr: ":" + port, ReadHeaderTimeout: time.Second}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, func() { _ = server.Close() }) // the process ends
	if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

// reach asks every server behind a name and returns what they answer, sorted.
func reach(ctx context.Context, name string) ([]string, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	addrs, err := net.DefaultResolver.LookupHost(ctx, name)
	if err != nil {
		return nil, err
	}
	answers, failed := make([]string, len(addrs)), make([]error, len(addrs))
	var all sync.WaitGroup
	for i, addr := range addrs {
		all.Go(func() { answers[i], failed[i] = ask(ctx, addr) })
	}
	all.Wait()
	slices.Sort(answers)
	return answers, errors.Join(failed...)
}

func ask(ctx context.Context, addr string) (string, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+net.JoinHostPort(addr, port), nil)
	if err != nil {
		return "", err
	}
	// A kept connection would not tell that the way is there now.
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

func get(url string) error {
	begun := time.Now()
	response, err := http.Get(url)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	const shown = 4096
	head, err := io.ReadAll(io.LimitReader(response.Body, shown))
	if err != nil {
		return err
	}
	if len(head) < shown {
		fmt.Print(string(head))
		return nil
	}
	rest, err := io.Copy(io.Discard, response.Body)
	fmt.Printf("%d bytes in %s\n", shown+rest, time.Since(begun).Round(time.Millisecond))
	return err
}

// resolve logs times in Unix milliseconds. A query does not wait for the previous one, so a lost packet hides no answer.
func resolve(name, path string) error {
	log, err := os.OpenFile(path, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	defer log.Close()
	fmt.Fprintln(log, "start")
	var queries sync.WaitGroup
	defer queries.Wait()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		queries.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, time.Second)
			defer cancel()
			// A resolver merges concurrent queries for one name, so each query has its own.
			if _, err := new(net.Resolver).LookupIP(ctx, "ip4", name); err == nil {
				fmt.Fprintln(log, time.Now().UnixMilli())
			}
		})
	}
	return nil
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}
