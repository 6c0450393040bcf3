package restart

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/roles/rollout"
)

// RequestFile is in the run directory from when this machine asks for a restart until it has restarted: that
// directory ends with the boot.
const RequestFile = "reboot"

// ErrRestarting is returned for a wish that comes too late: nothing takes the restart back any more.
var ErrRestarting = errors.New("this machine restarts now")

// RequestStore is what this machine asks of its site before it restarts, kept for an agent that is started
// again in the same boot.
type RequestStore struct {
	path    string
	lease   func() rollout.Lease
	changed func()

	mu      sync.Mutex
	current *request // nil: nobody asked
}

type request struct {
	Image string `json:"image,omitempty"` // as in plan.RestartRequest
	Force bool   `json:"force,omitempty"`
	// Fence is that of the turn in which this boot ends. Once it is set, nothing takes the restart back.
	Fence uint64 `json:"fence,omitempty"`
}

// OpenRequestStore reads what an agent before this one was asked in this boot. turn returns the one that this machine has now,
// the zero value if none.
func OpenRequestStore(runDir string, lease func() rollout.Lease, changed func()) *RequestStore {
	s := &RequestStore{path: filepath.Join(runDir, RequestFile), lease: lease, changed: changed}
	if text, err := os.ReadFile(s.path); err == nil {
		s.current = new(request)
		if json.Unmarshal(text, s.current) != nil {
			s.current = new(request) // it was there
		}
	}
	return s
}

// Facts are what the site needs to know of it, and the fence of the turn in which this boot ends, 0 while it goes on.
func (s *RequestStore) Facts() (rollout.RestartRequest, uint64) {
	req, ok := s.get()
	if !ok {
		return rollout.RestartRequest{}, 0
	}
	return rollout.RestartRequest{Subject: rollout.Reboot(req.Image), Force: req.Force}, req.Fence
}

func (s *RequestStore) get() (request, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil {
		return request{}, false
	}
	return *s.current, true
}

// Request notes that this machine is to restart, and into which image. Force does so although another machine did not stay
// with it. The error wraps ErrRestarting when it does already.
func (s *RequestStore) Request(image string, force bool) error {
	return s.set(&request{Image: image, Force: force})
}

// Cancel is Request for nothing.
func (s *RequestStore) Cancel() error { return s.set(nil) }

func (s *RequestStore) set(next *request) error {
	defer s.changed()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current != nil && s.current.Fence > 0 && s.lease().Fence == s.current.Fence {
		return ErrRestarting
	}
	return s.write(next)
}

// abort is Cancel for a restart that has begun, and did not come.
func (s *RequestStore) abort() error {
	defer s.changed()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.write(nil)
}

// update changes a wish, unless it was taken back.
func (s *RequestStore) update(next request) (wanted bool, err error) {
	defer s.changed()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil {
		return false, nil
	}
	err = s.write(&next)
	return err == nil, err
}

// write needs w.mu.
func (s *RequestStore) write(next *request) error {
	if next == nil {
		if err := os.Remove(s.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("take the restart back: %w", err)
		}
		s.current = nil
		return nil
	}
	if err := durable.WriteJSON(s.path, next); err != nil {
		return fmt.Errorf("note the wish for a restart: %w", err)
	}
	s.current = next
	return nil
}
