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

// WishFile is in the run directory from when this machine asks for a restart until it has restarted: that
// directory ends with the boot.
const WishFile = "reboot"

// ErrRestarting is returned for a wish that comes too late: nothing takes the restart back any more.
var ErrRestarting = errors.New("this machine restarts now")

// Wish is what this machine asks of its site before it restarts, kept for an agent that is started
// again in the same boot.
type Wish struct {
	path    string
	turn    func() rollout.Lease
	changed func()

	mu  sync.Mutex
	now *wish // nil: nobody asked
}

type wish struct {
	Image string `json:"image,omitempty"` // as in plan.RestartRequest
	Force bool   `json:"force,omitempty"`
	// Fence is that of the turn in which this boot ends. Once it is set, nothing takes the restart back.
	Fence uint64 `json:"fence,omitempty"`
}

// OpenWish reads what an agent before this one was asked in this boot. turn returns the one that this machine has now,
// the zero value if none.
func OpenWish(runDir string, turn func() rollout.Lease, changed func()) *Wish {
	w := &Wish{path: filepath.Join(runDir, WishFile), turn: turn, changed: changed}
	if text, err := os.ReadFile(w.path); err == nil {
		w.now = new(wish)
		if json.Unmarshal(text, w.now) != nil {
			w.now = new(wish) // it was there
		}
	}
	return w
}

// Facts are what the site needs to know of it, and the fence of the turn in which this boot ends, 0 while it goes on.
func (w *Wish) Facts() (rollout.RestartRequest, uint64) {
	now, asked := w.asked()
	if !asked {
		return rollout.RestartRequest{}, 0
	}
	return rollout.RestartRequest{Kind: rollout.KindReboot, Image: now.Image, Force: now.Force}, now.Fence
}

func (w *Wish) asked() (wish, bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.now == nil {
		return wish{}, false
	}
	return *w.now, true
}

// Ask notes that this machine is to restart, and into which image. Force does so although another machine did not stay
// with it. The error wraps ErrRestarting when it does already.
func (w *Wish) Ask(image string, force bool) error {
	return w.change(&wish{Image: image, Force: force})
}

// TakeBack is Ask for nothing.
func (w *Wish) TakeBack() error { return w.change(nil) }

func (w *Wish) change(next *wish) error {
	defer w.changed()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.now != nil && w.now.Fence > 0 && w.turn().Fence == w.now.Fence {
		return ErrRestarting
	}
	return w.write(next)
}

// giveUp is TakeBack for a restart that has begun, and did not come.
func (w *Wish) giveUp() error {
	defer w.changed()
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.write(nil)
}

// renew changes a wish, unless it was taken back.
func (w *Wish) renew(next wish) (wanted bool, err error) {
	defer w.changed()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.now == nil {
		return false, nil
	}
	err = w.write(&next)
	return err == nil, err
}

// write needs w.mu.
func (w *Wish) write(next *wish) error {
	if next == nil {
		if err := os.Remove(w.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("take the restart back: %w", err)
		}
		w.now = nil
		return nil
	}
	if err := durable.WriteJSON(w.path, next); err != nil {
		return fmt.Errorf("note the wish for a restart: %w", err)
	}
	w.now = next
	return nil
}
