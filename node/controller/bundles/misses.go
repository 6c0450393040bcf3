package bundles

import (
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
)

// missLog finds the images that containerd can pull neither from the mirror nor from their registry. Its own error is
// then only the mirror's "not found".
//
// containerd resolves a name with HEAD. If the registry has the image, containerd asks the mirror for the content with
// GET. If not, the kubelet retries, at least every five minutes.
type missLog struct {
	mu     sync.Mutex
	misses map[pull]miss
}

type miss struct {
	count int
	last  time.Time
}

const (
	// minMisses is how often an image must be missed in a row before it is reported.
	minMisses = 3
	// missLifetime is how long a miss counts. It exceeds the kubelet's longest backoff.
	missLifetime = 6 * time.Minute
	// maxMisses limits the images that are tracked, because any local user can send requests.
	maxMisses = 32
	// maxReportedMisses limits the images that are reported.
	maxReportedMisses = 5
)

func (l *missLog) record(p pull, method string, found bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expire()
	switch before, known := l.misses[p]; {
	case found:
		delete(l.misses, p)
	case method == http.MethodGet:
		maps.DeleteFunc(l.misses, func(missed pull, _ miss) bool {
			return missed.registry == p.registry && missed.repository == p.repository
		})
	case p.isManifest && (known || len(l.misses) < maxMisses):
		if l.misses == nil {
			l.misses = map[pull]miss{}
		}
		l.misses[p] = miss{count: before.count + 1, last: time.Now()}
	}
}

func (l *missLog) expire() {
	maps.DeleteFunc(l.misses, func(_ pull, m miss) bool { return time.Since(m.last) > missLifetime })
}

func (l *missLog) conditions() condition.List {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.expire()
	var names []string
	for p, m := range l.misses {
		if m.count >= minMisses {
			names = append(names, p.name())
		}
	}
	if len(names) == 0 {
		return nil
	}
	slices.Sort(names)
	return condition.ImagesNotInBundle.New("images", strings.Join(names[:min(len(names), maxReportedMisses)], ", ")).List()
}
