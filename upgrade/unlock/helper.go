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

	mu      sync.Mutex
	keys    map[string]*helperKey // by name
	clients map[id][]*helperKey   // by the machine that each is for
}

// helperKey is a file of the helper's.
type helperKey struct {
	Seal   []byte   `json:"seal"` // its private half
	Sign   []byte   `json:"sign"` // only the public half exists: a helper asks nobody
	Client Identity `json:"client"`

	own       secrets
	self      Identity   // the helper, to this machine
	responder *responder // nil until the machine asks for the first time
}

const (
	// maxHelperClients bounds what a helper has on its disk and in memory: some hundred bytes for each machine.
	maxHelperClients = 10_000
	// maxKeysPerClient is how many names may have a key for the same machine. Each costs a hash when that machine asks.
	maxKeysPerClient = 8
	// maxKeyFileSize is more than any key takes, in bytes.
	maxKeyFileSize = 1 << 10

	keySuffix = ".key"
)

// ErrFull is returned when a helper helps as many machines as it can.
var ErrFull = errors.New("it helps as many machines as it can")

// OpenHelper reads a helper's keys in a folder, and makes the folder. One process at a time may do so.
func OpenHelper(dir string) (*Helper, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("open the keys for disks: %w", err)
	}
	h := &Helper{dir: dir, keys: map[string]*helperKey{}, clients: map[id][]*helperKey{}}
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("open the keys for disks: %w", err)
	}
	for _, file := range files {
		if name, is := strings.CutSuffix(file.Name(), keySuffix); is {
			// The machine of a damaged key gets another one when it asks next.
			if k, err := readHelperKey(h.file(name)); err == nil {
				h.add(name, k)
			}
		}
	}
	return h, nil
}

func readHelperKey(path string) (*helperKey, error) {
	text, err := durable.ReadFileLimit(path, maxKeyFileSize)
	if err != nil {
		return nil, err
	}
	k := &helperKey{}
	if err := json.Unmarshal(text, k); err != nil {
		return nil, err
	}
	return k, k.derive()
}

func newHelperKey(requesterID Identity) (*helperKey, error) {
	_, sign, err := noTPM{}.newSigner()
	if err != nil {
		return nil, err
	}
	k := &helperKey{Seal: randomSecret(), Sign: sign, Client: requesterID}
	return k, k.derive()
}

// derive finds out who the helper is with this key.
func (k *helperKey) derive() (err error) {
	if k.own.seal, err = ecdh.X25519().NewPrivateKey(k.Seal); err != nil {
		return err
	}
	k.self = Identity{Sign: k.Sign, Seal: k.own.seal.PublicKey().Bytes()}
	return errors.Join(k.self.Validate(), k.Client.Validate())
}

func (h *Helper) file(name string) string { return filepath.Join(h.dir, name+keySuffix) }

func (h *Helper) add(name string, k *helperKey) {
	h.keys[name] = k
	h.clients[k.Client.id()] = append(h.clients[k.Client.id()], k)
}

// Register answers a machine from now on, and returns who the helper is to it. The machine is known by a name of some letters
// and digits. Both identities are in JSON. Whoever asks twice gets the same answer.
func (h *Helper) Register(name string, machine []byte) (self []byte, err error) {
	var requesterID Identity
	if err = json.Unmarshal(machine, &requesterID); err == nil {
		err = requesterID.Validate()
	}
	if err != nil {
		return nil, fmt.Errorf("help a machine that says who it is: %w", err)
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	k := h.keys[name]
	if k == nil || !k.Client.Equal(requesterID) {
		if k, err = h.replace(name, requesterID); err != nil {
			return nil, fmt.Errorf("help a machine: %w", err)
		}
	}
	return json.Marshal(k.self)
}

func (h *Helper) replace(name string, requesterID Identity) (*helperKey, error) {
	full := h.keys[name] == nil && len(h.keys) >= maxHelperClients
	if full || len(h.clients[requesterID.id()]) >= maxKeysPerClient {
		return nil, ErrFull
	}
	k, err := newHelperKey(requesterID)
	if err != nil {
		return nil, err
	}
	if err := durable.WriteJSON(h.file(name), k); err != nil {
		return nil, err
	}
	h.remove(name)
	h.add(name, k)
	return k, nil
}

// Revoke helps a machine no more, and destroys the key that it was helped with.
func (h *Helper) Revoke(name string) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	err := os.Remove(h.file(name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		h.remove(name)
		err = durable.Sync(h.dir)
	}
	if err != nil {
		return fmt.Errorf("destroy the key for a disk: %w", err)
	}
	return nil
}

func (h *Helper) remove(name string) {
	k := h.keys[name]
	if k == nil {
		return
	}
	delete(h.keys, name)
	requesterID := k.Client.id()
	h.clients[requesterID] = slices.DeleteFunc(h.clients[requesterID], func(other *helperKey) bool { return other == k })
	if len(h.clients[requesterID]) == 0 {
		delete(h.clients, requesterID)
	}
}

// Serve answers the machines until ctx ends.
func (h *Helper) Serve(ctx context.Context, log *slog.Logger) error {
	return serve(ctx, log, func(packet []byte) (reply []byte, servedID string, err error) {
		reply, servedID = h.respond(packet)
		return reply, servedID, nil
	})
}

func (h *Helper) respond(packet []byte) (reply []byte, servedID string) {
	m, ok := decode(packet)
	if !ok {
		return nil, ""
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, k := range h.clients[m.from] {
		if k.responder == nil {
			self := k.self.id()
			k.responder = newResponder(self, k.own, k.own.newRemotes(self, []Identity{k.Client}))
		}
		if reply, servedID = k.responder.respond(packet); reply != nil {
			break
		}
	}
	return reply, servedID
}
