package config

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/muster-edge/muster/internal/config/template"
	"github.com/muster-edge/muster/internal/config/tree"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/fetch"
)

// Fetcher gets a remote configuration. Its errors must not show the URL, which may carry a password.
type Fetcher interface {
	Fetch(ctx context.Context, url string) ([]byte, error)
}

// Cache keeps the last good copy of a remote configuration, so that a node starts when the server does not.
type Cache interface {
	// Get returns an error that is fs.ErrNotExist when nothing was remembered.
	Get(url string) ([]byte, error)
	Put(url string, data []byte) error
}

// maxURLChain is how many configurations may name one another by config_url.
const maxURLChain = 5

// remoteConfig is a remote configuration to remember once the whole proves good.
type remoteConfig struct {
	url    string
	data   []byte
	origin Origin
}

// mergeRemote lays the chain of remote configurations over merged. A link that cannot be had, or is wrong, becomes a warning
// and its last good copy: a mistake on a server must not stop every node that boots.
func (l *loader) mergeRemote(ctx context.Context, merged *tree.Node) (*tree.Node, []remoteConfig) {
	var good []remoteConfig
	seen := make(map[string]bool)
	for next := merged.Get("config_url"); next.Is(tree.Scalar) && next.Text != "" && ctx.Err() == nil; {
		address, origin := next.Text, next.Origin
		if template.IsTemplate(address) {
			filled, err := l.src.machine()().RenderURL(address)
			if err == nil && checkURL(filled) != "" {
				err = errors.New(checkURL(filled))
			}
			if err != nil {
				l.incomplete = true
				l.Warnf(origin, "config_url", "nothing was added: it %s", err)
				break
			}
			address = filled
		}
		if seen[address] || len(seen) == maxURLChain {
			if !seen[address] {
				l.Warnf(origin, "config_url", "is not followed: more than %d configurations name one another", maxURLChain)
			}
			break
		}
		seen[address] = true
		name := redactURL(address)

		var root *tree.Node
		data, err := l.fetch(ctx, address)
		if err == nil {
			if root, err = l.parseRemote(name, data); err == nil && l.src.Cache != nil {
				good = append(good, remoteConfig{address, data, origin})
			}
		}
		if err != nil {
			root = l.loadCached(address, name, origin, err)
		}
		if root == nil {
			break
		}
		next = root.Get("config_url")
		merged = l.merge(merged, root)
	}
	return merged, good
}

func (l *loader) fetch(ctx context.Context, address string) ([]byte, error) {
	if l.src.Fetcher == nil {
		return nil, errors.New("nothing is fetched in this run")
	}
	return l.src.Fetcher.Fetch(ctx, address)
}

// parseRemote is sound with the problems as an error.
func (l *loader) parseRemote(name string, data []byte) (*tree.Node, error) {
	sub := loader{src: l.src}
	root := sub.parseFile(name, data)
	if invalid, ok := errors.AsType[*InvalidError](sub.Err()); ok {
		return nil, errors.New(invalid.Problems[0].String())
	}
	return root, nil
}

func (l *loader) loadCached(address, name string, origin Origin, cause error) *tree.Node {
	if l.src.Cache != nil {
		if data, err := l.src.Cache.Get(address); err == nil {
			if root, err := l.parseRemote(name, data); err == nil {
				l.Warnf(origin, "config_url", "the last good copy is used: %v", cause)
				return root
			}
		}
	}
	l.incomplete = true
	l.Warnf(origin, "config_url", "nothing was added and there is no earlier copy: %v", cause)
	return nil
}

// Limits of HTTPFetcher.
const (
	fetchAttempts   = 3                // Kairos's number
	fetchTimeout    = 10 * time.Second // for one attempt, body included
	fetchRetryDelay = time.Second      // between attempts, twice as long each time
)

// HTTPFetcher fetches over HTTP. The zero value is ready.
type HTTPFetcher struct {
	Client *http.Client // nil: http.DefaultClient
}

// Fetch makes up to three attempts of ten seconds each and takes at most MaxSize bytes.
func (f HTTPFetcher) Fetch(ctx context.Context, address string) ([]byte, error) {
	delay := fetchRetryDelay
	for attempt := 1; ; attempt++ {
		data, err := f.fetchOnce(ctx, address)
		if err == nil {
			return data, nil
		}
		if attempt == fetchAttempts {
			return nil, fmt.Errorf("fetch: %w (%d attempts)", err, attempt)
		}
		timer := time.NewTimer(delay)
		select {
		case <-ctx.Done():
			timer.Stop()
			return nil, fmt.Errorf("fetch: %w", ctx.Err())
		case <-timer.C:
		}
		delay *= 2
	}
}

func (f HTTPFetcher) fetchOnce(ctx context.Context, address string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, errors.New("not a URL") // err would quote it
	}
	response, err := fetch.WithoutDowngrade(f.Client).Do(request)
	if err != nil {
		return nil, fetch.CleanError(err)
	}
	defer response.Body.Close() // only read
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the server answers %d", response.StatusCode)
	}
	data, err := io.ReadAll(io.LimitReader(response.Body, MaxSize+1))
	if err != nil {
		return nil, err
	}
	if len(data) > MaxSize {
		return nil, fmt.Errorf("larger than the limit of %d bytes", MaxSize)
	}
	return data, nil
}

// DirCache remembers in a directory, one file for each URL, readable by root alone: a configuration holds secrets.
type DirCache string

// Get reads the copy.
func (m DirCache) Get(address string) ([]byte, error) { return readFile(m.path(address)) }

// Put replaces the copy whole, by rename, so that a power cut leaves the old one or the new one.
func (m DirCache) Put(address string, data []byte) error {
	if err := os.MkdirAll(string(m), 0o700); err != nil {
		return err
	}
	if err := durable.WriteFile(m.path(address), data, 0o600); err != nil {
		return fmt.Errorf("remember: %w", err)
	}
	return nil
}

// path names the copy by a hash, because a URL may hold a slash, a secret, or more than a name can.
func (m DirCache) path(address string) string {
	sum := sha256.Sum256([]byte(address))
	return filepath.Join(string(m), hex.EncodeToString(sum[:8])+".yaml")
}
