// Command till records sales in PostgreSQL. It stands for your application, and does not authenticate its clients.
//
//	PUT /sales/NUMBER   records a sale, and can be repeated
//	GET /sales          lists the numbers of all sales, as JSON
//	GET /               succeeds if a sale would; Muster probes it through the Ingress
//	GET /ready          succeeds even without the database, so that no pod leaves the Service during a failover
//
// The header Receipt signs the path with PAYMENT_KEY. libpq's environment variables select the database.
package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"database/sql"
	"encoding/hex"
	"fmt"
	"log"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/lib/pq"
)

const timeout = 4 * time.Second

func main() {
	key := os.Getenv("PAYMENT_KEY")
	if key == "" || strings.Contains(key, " ") {
		log.Fatal("the payment key is malformed") // Muster then rolls the values back
	}
	connector, err := pq.NewConnector("")
	if err != nil {
		log.Fatal(err)
	}
	connector.Dialer(dialer{})
	t := till{db: sql.OpenDB(connector), paymentKey: []byte(key)}
	t.db.SetMaxIdleConns(0)

	http.HandleFunc("PUT /sales/{number}", t.sell)
	http.HandleFunc("GET /sales", func(w http.ResponseWriter, r *http.Request) {
		t.respond(w, r, `SELECT coalesce(json_agg(number ORDER BY number), '[]') FROM sales`)
	})
	http.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) {
		// Reads still work while commits wait for a replica that hangs. The message makes this a commit, without a row.
		t.respond(w, r, `SELECT (SELECT coalesce(max(number), 0) FROM sales) FROM pg_logical_emit_message(true, 'probe', '')`)
	})
	http.HandleFunc("GET /ready", func(http.ResponseWriter, *http.Request) {})
	server := http.Server{Addr: ":8080", ReadHeaderTimeout: timeout}
	log.Fatal(server.ListenAndServe())
}

type till struct {
	db         *sql.DB
	paymentKey []byte
}

func (t till) sell(w http.ResponseWriter, r *http.Request) {
	number, err := strconv.ParseInt(r.PathValue("number"), 10, 64)
	if err != nil {
		http.Error(w, "the sale's number must be an integer", http.StatusBadRequest)
		return
	}
	// A repeated sale writes too, so that it also waits for the replica.
	t.respond(w, r, `INSERT INTO sales VALUES ($1) ON CONFLICT (number) DO UPDATE SET number = $1 RETURNING number`, number)
}

// respond sends the value that a statement returns, once it is committed. It does not pass on the request's context:
// PostgreSQL reports a commit as successful if it is cancelled while it waits for a replica.
func (t till) respond(w http.ResponseWriter, r *http.Request, statement string, args ...any) {
	var value string
	if err := t.db.QueryRow(statement, args...).Scan(&value); err != nil {
		log.Print(err)
		http.Error(w, "the database is unavailable", http.StatusServiceUnavailable)
		return
	}
	receipt := hmac.New(sha256.New, t.paymentKey)
	receipt.Write([]byte(r.URL.Path))
	w.Header().Set("Receipt", hex.EncodeToString(receipt.Sum(nil)))
	fmt.Fprintln(w, value)
}

// dialer makes a connection for one request. It has a deadline, because a lost machine closes no connection.
type dialer struct{}

func (d dialer) Dial(network, address string) (net.Conn, error) {
	return d.DialTimeout(network, address, timeout)
}

func (dialer) DialTimeout(network, address string, limit time.Duration) (net.Conn, error) {
	conn, err := net.DialTimeout(network, address, limit)
	if err != nil {
		return nil, err
	}
	return conn, conn.SetDeadline(time.Now().Add(timeout))
}
