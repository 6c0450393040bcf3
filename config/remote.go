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

	"github.com/muster-edge/muster/config/template"
	"github.com/muster-edge/muster/config/tree"
	"github.com/muster-edge/muster/internal/backoff"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/internal/fetch"
	"github.com/muster-edge/muster/internal/process"
)

// Fetcher fetches a remote configuration. Its errors must not contain the URL, which may include a password.
type Fetcher interface {
	Fetch(ctx context.Context, url string) ([]byte, error)
}

// Cache stores the last valid copy of a remote configuration, so that a node can start while the server is down.
type Cache interface {
	// Get returns an error that matches fs.ErrNotExist if there is no copy.
	Get(url string) ([]byte, error)
	Put(url string, data []byte) error
}

// maxURLChain limits the length of a chain of config_url references.
const maxURLChain = 5

// remoteConfig is a remote configuration to be cached once the merged result is valid.
type remoteConfig struct {
	url    string
	data   []byte
	origin Origin
}

// mergeRemote merges the chain of remote configurations over merged. If one is unavailable or invalid, it warns and
// uses the cached copy: an error on the server must not stop every node that boots.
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
				l.Warnf(origin, "config_url", "ignored: the URL %s", err)
				break
			}
			address = filled
		}
		if seen[address] || len(seen) == maxURLChain {
			if !seen[address] {
				l.Warnf(origin, "config_url", "ignored: the chain of remote configurations is longer than %d",
					maxURLChain)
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
		return nil, errors.New("fetching is disabled for this command")
	}
	return l.src.Fetcher.Fetch(ctx, address)
}

// parseRemote is like parseFile, but returns the first problem as an error.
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
				l.Warnf(origin, "config_url", "using the cached copy: %v", cause)
				return root
			}
		}
	}
	l.incomplete = true
	l.Warnf(origin, "config_url", "not applied, and no cached copy exists: %v", cause)
	return nil
}

// Limits of HTTPFetcher.
const (
	fetchAttempts = 3                // as in Kairos
	fetchTimeout  = 10 * time.Second // for one attempt, body included
)

// HTTPFetcher fetches over HTTP. The zero value is ready to use.
type HTTPFetcher struct {
	Client *http.Client // nil: http.DefaultClient
}

// Fetch makes up to three attempts of ten seconds each. It fails if the response exceeds MaxSize.
func (f HTTPFetcher) Fetch(ctx context.Context, address string) ([]byte, error) {
	retry := backoff.Policy{Min: time.Second, Max: fetchTimeout}
	for attempt := 1; ; attempt++ {
		data, err := f.fetchOnce(ctx, address)
		if err == nil {
			return data, nil
		}
		if attempt == fetchAttempts {
			return nil, fmt.Errorf("fetch: %w (%d attempts)", err, attempt)
		}
		if process.Sleep(ctx, retry.Delay(attempt)) != nil {
			return nil, fmt.Errorf("fetch: %w", ctx.Err())
		}
	}
}

func (f HTTPFetcher) fetchOnce(ctx context.Context, address string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, address, nil)
	if err != nil {
		return nil, errors.New("invalid URL") // err would quote the URL
	}
	response, err := fetch.WithoutDowngrade(f.Client).Do(request)
	if err != nil {
		return nil, fetch.CleanError(err)
	}
	defer response.Body.Close() // read-only
	if response.StatusCode != http.StatusOK {
		return nil, fetch.StatusError(response)
	}
	data, err := io.ReadAll(io.LimitReader(response.Body, MaxSize+1))
	if err != nil {
		return nil, err
	}
	if len(data) > MaxSize {
		return nil, fmt.Errorf("response exceeds the limit of %d bytes", MaxSize)
	}
	return data, nil
}

// DirCache is a [Cache] with one file per URL in a directory. Only root can read it, because configurations contain
// secrets.
type DirCache string

// Get returns the cached copy.
func (m DirCache) Get(address string) ([]byte, error) { return readFile(m.path(address)) }

// Put replaces the cached copy atomically, even across a power cut.
func (m DirCache) Put(address string, data []byte) error {
	if err := os.MkdirAll(string(m), 0o700); err != nil {
		return err
	}
	if err := durable.WriteFile(m.path(address), data, 0o600); err != nil {
		return fmt.Errorf("cache remote configuration: %w", err)
	}
	return nil
}

// path returns a hashed file name, because a URL may contain slashes or secrets, or be too long.
func (m DirCache) path(address string) string {
	sum := sha256.Sum256([]byte(address))
	return filepath.Join(string(m), hex.EncodeToString(sum[:8])+".yaml")
}
