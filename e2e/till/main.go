// Command till is an application for the tests that deploy with kubectl. e2e/till/build packs it as an image. It has the
// API of docs/examples/shop, but needs no database, no chart and no add-on.
//
//	till front [URL]   port 8600: passes /sales on to the store at URL, and signs the path with PAYMENT_KEY
//	till store DIR     port 8601: PUT /sales/NUMBER records a sale in DIR, and GET /sales lists all numbers
//
// Both answer GET / by themselves. Neither starts if a file that matches /node/*/* contains the text in DEFECT. That
// stands for anything in a node's OS image or configuration that can break a pod, such as a missing driver.
package main

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

const timeout = 4 * time.Second

func main() {
	if err := run(os.Args[1:]); err != nil {
		log.Fatal(err)
	}
}

func run(args []string) error {
	if err := checkNode(os.Getenv("DEFECT")); err != nil {
		return err
	}
	http.HandleFunc("GET /{$}", func(http.ResponseWriter, *http.Request) {})
	switch {
	case len(args) == 1 && args[0] == "front":
		return serve(":8600")
	case len(args) == 2 && args[0] == "front":
		return serveFront(args[1])
	case len(args) == 2 && args[0] == "store":
		http.HandleFunc("PUT /sales/{number}", store(args[1]).sell)
		http.HandleFunc("GET /sales", store(args[1]).list)
		return serve(":8601")
	}
	return errors.New("usage: till front [URL] | till store DIR")
}

func checkNode(defect string) error {
	files, _ := filepath.Glob("/node/*/*") // the pattern is valid
	for _, file := range files {
		text, _ := os.ReadFile(file) // it may be a directory
		if defect != "" && strings.Contains(string(text), defect) {
			return fmt.Errorf("%s has the defect %s", file, defect)
		}
	}
	return nil
}

func serve(address string) error {
	server := &http.Server{Addr: address, ReadHeaderTimeout: timeout}
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, func() { _ = server.Close() }) // the process ends
	if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
		return err
	}
	return nil
}

func serveFront(storeURL string) error {
	target, err := url.Parse(storeURL)
	if err != nil {
		return err
	}
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = &http.Transport{DisableKeepAlives: true} // a lost machine closes no connection
	http.HandleFunc("/", func(w http.ResponseWriter, r *http.Request) {
		receipt := hmac.New(sha256.New, []byte(os.Getenv("PAYMENT_KEY")))
		receipt.Write([]byte(r.URL.Path))
		w.Header().Set("Receipt", hex.EncodeToString(receipt.Sum(nil)))
		proxy.ServeHTTP(w, r)
	})
	return serve(":8600")
}

// store is a directory with an empty file for each sale.
type store string

func (s store) sell(w http.ResponseWriter, r *http.Request) {
	number, err := strconv.Atoi(r.PathValue("number"))
	if err != nil {
		http.Error(w, "the sale's number must be an integer", http.StatusBadRequest)
		return
	}
	file := filepath.Join(string(s), strconv.Itoa(number))
	if err := errors.Join(os.WriteFile(file, nil, 0o600), syncPath(file), syncPath(string(s))); err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
	}
}

func syncPath(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func (s store) list(w http.ResponseWriter, _ *http.Request) {
	entries, err := os.ReadDir(string(s))
	if err != nil {
		http.Error(w, err.Error(), http.StatusServiceUnavailable)
		return
	}
	numbers := []json.Number{}
	for _, entry := range entries {
		numbers = append(numbers, json.Number(entry.Name()))
	}
	_ = json.NewEncoder(w).Encode(numbers) // the client may have gone
}
