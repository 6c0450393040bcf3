package tiebreaker

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// client calls one machine's etcd through its JSON gateway.
type client struct {
	http *http.Client
	base string
}

func newClient(tb testing.TB, m *machine) client {
	dir := filepath.Join(m.root, tlsDir)
	c := client{base: "https://" + m.ip + ":2379/v3/", http: &http.Client{Timeout: time.Second}}
	pair, err := tls.LoadX509KeyPair(filepath.Join(dir, "client.crt"), filepath.Join(dir, "client.key"))
	if err != nil { // etcd is just starting
		return c
	}
	data, err := os.ReadFile(filepath.Join(dir, "server-ca.crt"))
	require.NoError(tb, err)
	pool := x509.NewCertPool()
	pool.AppendCertsFromPEM(data)
	c.http.Transport = &http.Transport{TLSClientConfig: &tls.Config{Certificates: []tls.Certificate{pair}, RootCAs: pool}}
	return c
}

func (c client) post(path string, req, resp any) error {
	data, err := json.Marshal(req)
	if err != nil {
		return err
	}
	r, err := c.http.Post(c.base+path, "application/json", bytes.NewReader(data))
	if err != nil {
		return err
	}
	defer r.Body.Close()
	if data, err = io.ReadAll(r.Body); err == nil && r.StatusCode != http.StatusOK {
		err = fmt.Errorf("%s: %s: %s", path, r.Status, data)
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(data, resp)
}

type header struct {
	Header struct {
		Revision int64  `json:"revision,string"`
		Member   uint64 `json:"member_id,string"`
	} `json:"header"`
}

// put returns the revision of the write.
func (c client) put(key, value string) (revision int64, err error) {
	var resp header
	err = c.post("kv/put", map[string][]byte{"key": []byte(key), "value": []byte(value)}, &resp)
	return resp.Header.Revision, err
}

// revision returns the current revision, with a linearizable read.
func (c client) revision() (int64, error) {
	var resp header
	err := c.post("kv/range", map[string]any{"key": []byte("first")}, &resp)
	return resp.Header.Revision, err
}

// keys returns the keys that this member stores locally at a revision.
func (c client) keys(prefix string, revision int64) (map[string]bool, error) {
	c.http.Timeout = time.Minute
	end := []byte(prefix)
	end[len(end)-1]++
	var resp struct {
		Kvs []struct {
			Key []byte `json:"key"`
		} `json:"kvs"`
	}
	err := c.post("kv/range", map[string]any{
		"key": []byte(prefix), "range_end": end, "keys_only": true, "serializable": true, "revision": revision,
	}, &resp)
	present := map[string]bool{}
	for _, kv := range resp.Kvs {
		present[string(kv.Key)] = true
	}
	return present, err
}

// hash returns the hash of this member's data at a revision.
func (c client) hash(revision int64) (uint32, error) {
	var resp struct {
		Hash uint32 `json:"hash"`
	}
	err := c.post("maintenance/hashkv", map[string]any{"revision": revision}, &resp)
	return resp.Hash, err
}

// isLeader reports whether this member is the leader.
func (c client) isLeader() (bool, error) {
	var resp struct {
		header
		Leader uint64 `json:"leader,string"`
	}
	err := c.post("maintenance/status", struct{}{}, &resp)
	return err == nil && resp.Leader == resp.Header.Member, err
}

// id returns this member's ID.
func (c client) id() (uint64, error) {
	var resp header
	err := c.post("maintenance/status", struct{}{}, &resp)
	return resp.Header.Member, err
}
