package remote

import (
	"sync"

	"github.com/muster-edge/muster/api"
)

// ClientPool lead to the machines of a site, for whoever asks more than one. Each is made when it is first needed.
type ClientPool struct {
	config Config
	site   string

	mu      sync.Mutex
	entries map[string]poolEntry // by whom they lead to
}

type poolEntry struct {
	connection *Connection
	client     *api.Client // one for all questions, or a dial that came too late for its own would be nobody's
}

// ClientPool returns those to the machines of a site.
func (cfg Config) ClientPool(site string) *ClientPool {
	return &ClientPool{config: cfg, site: site, entries: map[string]poolEntry{}}
}

// Client returns a client of a machine, by its host name or ID. "" is one that answers for the site, as with
// [Config.Connection].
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

// Close ends them all.
func (p *ClientPool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, entry := range p.entries {
		entry.client.Close()
		_ = entry.connection.Close() // all is said
	}
}
