package unlock

import (
	"context"
	"crypto/ecdh"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"

	"github.com/muster-edge/muster/internal/durable"
)

// Helper helps machines to open their disks, and has no disk itself. A site of two needs one: each of the two machines
// then has two neighbours.
//
// The helper has a key of its own for each machine, and so is another neighbour to each. Drop destroys that key. What the
// machine's disk has for this neighbour is worthless from then on, whatever message comes late, and whoever asks for help
// again: the next key is another one.
type Helper struct {
	dir string

	mu     sync.Mutex
	keys   map[string]*helperKey // by name
	askers map[id][]*helperKey   // by the machine that each is for
}

// helperKey is a file of the helper's.
type helperKey struct {
	Seal  []byte   `json:"seal"` // its private half
	Sign  []byte   `json:"sign"` // only the public half exists: a helper asks nobody
	Asker Identity `json:"asker"`

	own      secrets
	self     Identity  // the helper, to this machine
	answerer *answerer // nil until the machine asks for the first time
}

const (
	// maxHelped bounds what a helper has on its disk and in memory: some hundred bytes for each machine.
	maxHelped = 10_000
	// maxKeys is how many names may have a key for the same machine. Each costs a hash when that machine asks.
	maxKeys = 8
	// maxKeyFile is more than any key takes, in bytes.
	maxKeyFile = 1 << 10

	keySuffix = ".key"
)

// ErrFull is returned when a helper helps as many machines as it can.
var ErrFull = errors.New("it helps as many machines as it can")

// OpenHelper reads a helper's keys in a folder, and makes the folder. One process at a time may do so.
func OpenHelper(dir string) (*Helper, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open the keys for disks: %w", err)
	}
	h := &Helper{dir: dir, keys: map[string]*helperKey{}, askers: map[id][]*helperKey{}}
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("open the keys for disks: %w", err)
	}
	for _, file := range files {
		if name, is := strings.CutSuffix(file.Name(), keySuffix); is {
			// The machine of a damaged key gets another one when it asks next.
			if k, err := readHelperKey(h.file(name)); err == nil {
				h.enter(name, k)
			}
		}
	}
	return h, nil
}

func readHelperKey(path string) (*helperKey, error) {
	text, err := durable.ReadBounded(path, maxKeyFile)
	if err != nil {
		return nil, err
	}
	k := &helperKey{}
	if err := json.Unmarshal(text, k); err != nil {
		return nil, err
	}
	return k, k.read()
}

func newHelperKey(asker Identity) (*helperKey, error) {
	_, sign, err := noTPM{}.newSigner()
	if err != nil {
		return nil, err
	}
	k := &helperKey{Seal: random(), Sign: sign, Asker: asker}
	return k, k.read()
}

// read finds out who the helper is with this key.
func (k *helperKey) read() (err error) {
	if k.own.seal, err = ecdh.X25519().NewPrivateKey(k.Seal); err != nil {
		return err
	}
	k.self = Identity{Sign: k.Sign, Seal: k.own.seal.PublicKey().Bytes()}
	return errors.Join(k.self.Check(), k.Asker.Check())
}

func (h *Helper) file(name string) string { return filepath.Join(h.dir, name+keySuffix) }

func (h *Helper) enter(name string, k *helperKey) {
	h.keys[name] = k
	h.askers[k.Asker.id()] = append(h.askers[k.Asker.id()], k)
}

// Help answers a machine from now on, and returns who the helper is to it. The machine is known by a name of some letters
// and digits. Both identities are in JSON. Whoever asks twice gets the same answer.
func (h *Helper) Help(name string, machine []byte) (self []byte, err error) {
	var asker Identity
	if err = json.Unmarshal(machine, &asker); err == nil {
		err = asker.Check()
	}
	if err != nil {
		return nil, fmt.Errorf("help a machine that says who it is: %w", err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	k := h.keys[name]
	if k == nil || !reflect.DeepEqual(k.Asker, asker) {
		if k, err = h.replace(name, asker); err != nil {
			return nil, fmt.Errorf("help a machine: %w", err)
		}
	}
	return json.Marshal(k.self)
}

func (h *Helper) replace(name string, asker Identity) (*helperKey, error) {
	if h.keys[name] == nil && len(h.keys) >= maxHelped || len(h.askers[asker.id()]) >= maxKeys {
		return nil, ErrFull
	}
	k, err := newHelperKey(asker)
	if err != nil {
		return nil, err
	}
	if err := durable.WriteJSON(h.file(name), k); err != nil {
		return nil, err
	}
	h.leave(name)
	h.enter(name, k)
	return k, nil
}

// Drop helps a machine no more, and destroys the key that it was helped with.
func (h *Helper) Drop(name string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	err := os.Remove(h.file(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		h.leave(name)
		err = durable.Sync(h.dir)
	}
	if err != nil {
		return fmt.Errorf("destroy the key for a disk: %w", err)
	}
	return nil
}

func (h *Helper) leave(name string) {
	k := h.keys[name]
	if k == nil {
		return
	}
	delete(h.keys, name)
	asker := k.Asker.id()
	h.askers[asker] = slices.DeleteFunc(h.askers[asker], func(other *helperKey) bool { return other == k })
	if len(h.askers[asker]) == 0 {
		delete(h.askers, asker)
	}
}

// Serve answers the machines until ctx ends.
func (h *Helper) Serve(ctx context.Context, log *slog.Logger) error {
	return serve(ctx, log, func(packet []byte) (reply []byte, helped string, err error) {
		reply, helped = h.answer(packet)
		return reply, helped, nil
	})
}

func (h *Helper) answer(packet []byte) (reply []byte, helped string) {
	m, ok := decode(packet)
	if !ok {
		return nil, ""
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, k := range h.askers[m.from] {
		if k.answerer == nil {
			self := k.self.id()
			k.answerer = newAnswerer(self, k.own, k.own.knowAll(self, []Identity{k.Asker}))
		}
		if reply, helped = k.answerer.answer(packet); reply != nil {
			break
		}
	}
	return reply, helped
}
