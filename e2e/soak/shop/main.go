// Command shop is the soak's application. `shop till` takes a sale, sends it to the store by the name of its Service,
// and signs a receipt with a secret. `shop store` keeps the sales in a volume.
//
//	PUT /sales/NUMBER   makes a sale
//	GET /sales          lists the numbers of all sales, as JSON
//	GET /ready          succeeds
//
// Like most readiness probes, /ready says nothing about dependencies, so Kubernetes does not notice every outage.
package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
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
)

const volume = "/data"

func main() {
	signal.Ignore(syscall.SIGTERM) // serve during the grace period, while the Service still sends requests
	http.HandleFunc("GET /ready", func(http.ResponseWriter, *http.Request) {})
	switch strings.Join(os.Args[1:], " ") {
	case "till":
		if strings.Contains(os.Getenv("PAYMENT_KEY"), " ") {
			log.Fatal("the payment key is malformed")
		}
		http.Handle("/", newTill(os.Getenv("PAYMENT_KEY")))
		log.Fatal(http.ListenAndServe(":8080", nil))
	case "store":
		http.HandleFunc("PUT /sales/{number}", storeSale)
		http.HandleFunc("GET /sales", listSales)
		log.Fatal(http.ListenAndServe(":9090", nil))
	default:
		log.Fatal("usage: shop till|store")
	}
}

func newTill(key string) http.Handler {
	till := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: "store:9090"})
	till.Transport = &http.Transport{DisableKeepAlives: true} // each sale needs DNS and the Service
	till.ModifyResponse = func(resp *http.Response) error {
		mac := hmac.New(sha256.New, []byte(key))
		mac.Write([]byte(resp.Request.URL.Path))
		resp.Header.Set("Receipt", hex.EncodeToString(mac.Sum(nil)))
		return nil
	}
	till.ErrorHandler = func(w http.ResponseWriter, _ *http.Request, err error) {
		http.Error(w, err.Error(), http.StatusBadGateway)
	}
	return till
}

// storeSale writes a file for each sale, so that each needs free space.
func storeSale(w http.ResponseWriter, r *http.Request) {
	path := filepath.Join(volume, filepath.Base(r.PathValue("number")))
	err := os.WriteFile(path, []byte("sold\n"), 0o600)
	if err == nil {
		err = errors.Join(fsync(path), fsync(volume))
	}
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
	}
}

func fsync(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func listSales(w http.ResponseWriter, _ *http.Request) {
	entries, err := os.ReadDir(volume)
	if err != nil {
		http.Error(w, err.Error(), http.StatusInternalServerError)
		return
	}
	var numbers []int
	for _, entry := range entries {
		if info, err := entry.Info(); err != nil || info.Size() == 0 {
			continue
		}
		if number, err := strconv.Atoi(entry.Name()); err == nil {
			numbers = append(numbers, number)
		}
	}
	_ = json.NewEncoder(w).Encode(numbers) // the client notices a truncated list
}
