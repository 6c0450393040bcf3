package remote

import (
	"sync"

	"github.com/muster-edge/muster/api"
)

// Ways lead to the machines of a site, for whoever asks more than one. Each is made when it is first needed.
type Ways struct {
	laptop Laptop
	site   string

	mu   sync.Mutex
	open map[string]way // by whom they lead to
}

type way struct {
	connection *Connection
	client     *api.Client // one for all questions, or a dial that came too late for its own would be nobody's
}

// Ways returns those to the machines of a site.
func (l Laptop) Ways(site string) *Ways {
	return &Ways{laptop: l, site: site, open: map[string]way{}}
}

// Client returns a client of a machine, by its host name or ID. "" is one that answers for the site, as with
// [Laptop.To].
func (w *Ways) Client(node string) *api.Client {
	w.mu.Lock()
	defer w.mu.Unlock()
	to, made := w.open[node]
	if !made {
		connection := w.laptop.To(w.site, node)
		to = way{connection, connection.Client()}
		w.open[node] = to
	}
	return to.client
}

// Close ends them all.
func (w *Ways) Close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, to := range w.open {
		to.client.Close()
		_ = to.connection.Close() // all is said
	}
}
