package disk

import (
	"context"
	"crypto/hkdf"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/internal/durable"
	"github.com/muster-edge/muster/node/controller"
	"github.com/muster-edge/muster/node/site"
	"github.com/muster-edge/muster/p2p/identity"
	"github.com/muster-edge/muster/p2p/token"
	"github.com/muster-edge/muster/p2p/witness"
	"github.com/muster-edge/muster/roles"
	"github.com/muster-edge/muster/upgrade/unlock"
)

// WitnessUnlock registers a master's disk with the witness, and deletes the keys of nodes that have left. The witness can
// then be an unlock peer: in a two-master site, each master has only one peer and needs a second. [PeerUnlock] determines
// whether the witness is on the same link.
//
// The witness holds one key for each master. A master requests only its own key, and every master asks the witness to
// destroy the keys of departed nodes. The order of messages is therefore irrelevant, and a revoked machine never
// regains its key.
type WitnessUnlock struct {
	controller.Env

	// Path is the file that stores the last update that the witness accepted, and the witness's identity for this
	// machine. They are persisted because the disk still depends on the witness while the witness is unreachable.
	Path     string
	Secrets  WitnessSecrets
	Disk     LocalDisk
	Identity *identity.Identity
	Tokens   interface{ Current() token.Token }

	// Only Reconcile uses these.
	lastTried witnessUpdate
	nextSync  time.Time
	lastErr   error

	mu    sync.Mutex
	state *witnessState // nil until it is loaded
}

// WitnessSecrets opens the secret that masters need for the witness. It is "" until this node has it.
type WitnessSecrets interface {
	// DiskSecret returns the secret from which the key for each master's disk is derived.
	DiskSecret(*site.Snapshot) (string, error)
}

// witnessUpdate is the state that a master sends to the witness.
type witnessUpdate struct {
	spec, secret string
	disk         unlock.Identity
	departed     []roles.NodeID
}

// witnessState is the content of the file at [WitnessUnlock.Path].
type witnessState struct {
	Witness  string          `json:"witness,omitempty"`
	Departed []roles.NodeID  `json:"departed,omitempty"`
	Self     unlock.Identity `json:"self,omitzero"`
}

const (
	// witnessSyncInterval is how often an unchanged update is resent, because the witness may have lost a key or
	// restored an old one.
	witnessSyncInterval = time.Hour
	// witnessRetryInterval is the delay before a failed update is repeated.
	witnessRetryInterval = time.Minute
	// witnessTimeout limits one request.
	witnessTimeout = 5 * time.Second
)

// Reconcile sends changes to the witness.
func (w *WitnessUnlock) Reconcile(ctx context.Context, s *site.Snapshot) (controller.Result, error) {
	role := s.State.Roles[s.Self]
	if s.State.Policy.Witness == "" || (role != roles.None && !role.IsMaster()) {
		return controller.Result{}, w.save(witnessState{})
	}
	secret, err := w.Secrets.DiskSecret(s)
	if err != nil || secret == "" {
		return controller.Result{}, err
	}
	update := witnessUpdate{spec: s.State.Policy.Witness, secret: secret, disk: w.Disk.Identity(), departed: departedNodes(s)}
	// A change is sent even after a failure, because the witness unlocks a revoked machine until it has been told.
	if time.Now().Before(w.nextSync) && reflect.DeepEqual(update, w.lastTried) {
		return w.warnings(update)
	}
	w.lastTried = update
	self, err := w.sync(ctx, update, s.Self)
	if err != nil && w.lastErr == nil {
		w.Log.Info("cannot sync disk registrations with the witness", "error", err)
	}
	if w.lastErr, w.nextSync = err, time.Now().Add(witnessRetryInterval); err != nil {
		return w.warnings(update)
	}
	w.nextSync = time.Now().Add(witnessSyncInterval)
	if update.disk.Validate() != nil { // the lock may not be loaded yet
		state, err := w.load()
		if err != nil || !roles.SameWitness(state.Witness, update.spec) {
			return controller.Result{}, err
		}
		self = state.Self
	}
	return controller.Result{}, w.save(witnessState{Witness: update.spec, Departed: update.departed, Self: self})
}

// departedNodes returns all removed and revoked nodes. Some may have been masters.
func departedNodes(s *site.Snapshot) (all []roles.NodeID) {
	for _, prefix := range []string{roles.PrefixRemoved, roles.PrefixRevoked} {
		for _, e := range s.View.List(prefix) {
			all = append(all, e.Node())
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

// sync sends an update, and returns the witness's identity for this master. That is the zero value if there is
// no encrypted disk, or the witness does not support unlocking.
func (w *WitnessUnlock) sync(ctx context.Context, update witnessUpdate, own roles.NodeID) (self unlock.Identity, err error) {
	addr, err := witness.ParseSpec(update.spec)
	if err != nil {
		return self, err
	}
	all := witness.NewClient(addr, witness.Credential{})
	defer all.Close()
	call := func(of roles.NodeID, do func(context.Context, *witness.Client) error) error {
		ctx, cancel := context.WithTimeout(ctx, witnessTimeout)
		defer cancel()
		key, err := hkdf.Key(sha256.New, []byte(update.secret), nil, "muster disk of "+string(of), sha256.Size)
		if err != nil {
			return err
		}
		return do(ctx, all.WithCredential(witness.NewCredential(addr, w.Identity, key, "")))
	}
	err = call(own, func(ctx context.Context, c *witness.Client) error {
		_, err := c.Enrol(ctx, w.Tokens.Current(), nil)
		return err
	})
	if err != nil {
		return self, err
	}
	for _, id := range update.departed {
		if err := call(id, func(ctx context.Context, c *witness.Client) error { return c.Delete(ctx) }); err != nil {
			return self, err
		}
	}
	if update.disk.Validate() != nil {
		return self, nil
	}
	err = call(own, func(ctx context.Context, c *witness.Client) error {
		disk, err := json.Marshal(update.disk)
		if err != nil {
			return err
		}
		resp, err := c.RegisterDisk(ctx, disk)
		if errors.Is(err, witness.ErrUnlockUnsupported) {
			return nil
		}
		if err == nil {
			err = json.Unmarshal(resp, &self)
		}
		if err == nil {
			err = self.Validate()
		}
		return err
	})
	if err != nil {
		return unlock.Identity{}, fmt.Errorf("register the disk with the witness: %w", err)
	}
	return self, nil
}

// warnings returns a condition if the witness could not be notified of departed nodes.
func (w *WitnessUnlock) warnings(update witnessUpdate) (controller.Result, error) {
	state, err := w.load()
	if err != nil || w.lastErr == nil {
		return controller.Result{}, err
	}
	// There is nothing to report if this disk is unencrypted, because then all of the site's disks are, or if the
	// witness has changed, because the new one never held those keys.
	if update.disk.Validate() != nil || !roles.SameWitness(state.Witness, update.spec) {
		return controller.Result{}, nil
	}
	var pending []string
	for _, id := range update.departed {
		if !slices.Contains(state.Departed, id) {
			pending = append(pending, string(id))
		}
	}
	if pending == nil {
		return controller.Result{}, nil
	}
	warning := condition.WitnessKeyRevocationPending.New("nodes", pending, "error", w.lastErr)
	return controller.Result{Conditions: warning.List()}, nil
}

// WitnessPeer is the site's witness as an unlock peer of this machine's disk.
type WitnessPeer struct {
	Spec     string          // the witness that last responded, as the policy names it; "" if this node has none
	Identity unlock.Identity // the zero value if the witness does not help
}

// Peer returns the witness as of its last response.
func (w *WitnessUnlock) Peer() (WitnessPeer, error) {
	state, err := w.load()
	return WitnessPeer{Spec: state.Witness, Identity: state.Self}, err
}

func (w *WitnessUnlock) load() (witnessState, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.state != nil {
		return *w.state, nil
	}
	var state witnessState
	text, err := os.ReadFile(w.Path)
	if errors.Is(err, fs.ErrNotExist) {
		err = nil
	} else if err == nil && json.Unmarshal(text, &state) != nil {
		state = witnessState{} // the next sync restores it
	}
	if err != nil {
		return state, fmt.Errorf("read the disk's witness registration: %w", err)
	}
	w.state = &state
	return state, nil
}

func (w *WitnessUnlock) save(update witnessState) error {
	before, err := w.load()
	if err != nil || reflect.DeepEqual(update, before) {
		return err
	}
	if err := durable.WriteJSON(w.Path, update); err != nil {
		return err
	}
	w.mu.Lock()
	w.state = &update
	w.mu.Unlock()
	if !reflect.DeepEqual(update.Self, before.Self) {
		w.Changed()
	}
	return nil
}
