package client

import (
	"sync"

	"github.com/muster-edge/muster/api"
)

// ClientPool holds one client per machine of a site. Each client is created on first use.
type ClientPool struct {
	config Config
	site   string

	mu      sync.Mutex
	entries map[string]poolEntry // keyed by host name or ID
}

type poolEntry struct {
	connection *Connection
	client     *api.Client // shared, so that a late dial serves the next request
}

// ClientPool returns an empty pool of clients for a site.
func (cfg Config) ClientPool(site string) *ClientPool {
	_, _ = cfg.Key() // the prompt for a passphrase must not count towards a request's timeout. Connecting reports errors
	return &ClientPool{config: cfg, site: site, entries: map[string]poolEntry{}}
}

// Client returns the client for a machine, given its host name or ID. The empty string selects any node that can serve
// the site, as in [Config.Connection].
func (p *ClientPool) Client(node string) *api.Client {
	p.mu.Lock()
	defer p.mu.Unlock()
	entry, ok := p.entries[node]
	if !ok {
		connection := p.config.Connection(p.site, node)
		entry = poolEntry{connection, connection.Client()}
		p.entries[node] = entry
	}
	return entry.client
}

// Close closes all clients and their connections.
func (p *ClientPool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, entry := range p.entries {
		entry.client.Close()
		_ = entry.connection.Close() // no request is in flight
	}
}
