package identity

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"

	"filippo.io/edwards25519"
	libp2pcrypto "github.com/libp2p/go-libp2p/core/crypto"
	"github.com/libp2p/go-libp2p/core/peer"
)

// Outcome describes how [Open] obtained the identity.
type Outcome int

const (
	Loaded   Outcome = iota // read from disk
	Created                 // the first identity in this state directory
	Replaced                // new, because the disk is a clone; the old state was moved to a backup
)

func (o Outcome) String() string {
	switch o {
	case Loaded:
		return "kept"
	case Created:
		return "new"
	case Replaced:
		return "replaced"
	}
	return fmt.Sprintf("Outcome(%d)", int(o))
}

// ErrCorrupt means that the identity file exists but is invalid. The file is not recreated, because the machine would
// rejoin as a new node and be given a second address, role and vote.
var ErrCorrupt = errors.New("identity file is corrupt")

// File holds the identity in a state directory.
const File = "identity.json"

const (
	identityVersion = 1
	maxIdentityFile = 16 << 10 // bytes

	// replacedDir holds the state that was found on a cloned disk. Only one backup is kept.
	replacedDir        = "replaced"
	replacedPartialDir = "replaced.partial"
)

// Identity is a node's Ed25519 key and peer ID. Formatting it never reveals the key.
type Identity struct {
	dir  string
	disk stateDisk
	file identityRecord
	key  ed25519.PrivateKey
	p2p  libp2pcrypto.PrivKey
	id   peer.ID
}

// identityRecord is the on-disk format. The ID is derived from the seed and doubles as its checksum.
type identityRecord struct {
	Version  int      `json:"version"`
	ID       string   `json:"id"`
	Seed     []byte   `json:"seed"`
	Hardware Hardware `json:"hardware"`

	// Replaced stays set until the caller has removed the other machine's data, so that the outcome survives a power
	// cut.
	Replaced bool `json:"replaced,omitempty"`
}

// Open loads the identity in the node's state directory, or creates one. If the identity belongs to other hardware,
// Open moves the contents of dir to dir/replaced and creates a new one. It then returns [Replaced] on every call until
// [Identity.ConfirmReplaced]. An invalid file gives [ErrCorrupt].
func Open(dir string, hw Hardware) (*Identity, Outcome, error) {
	return openIdentity(dir, hw, osDisk{})
}

func openIdentity(dir string, hw Hardware, disk stateDisk) (*Identity, Outcome, error) {
	if hw.isEmpty() {
		return nil, 0, fmt.Errorf("open identity: %w", ErrNoHardware)
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, 0, fmt.Errorf("open identity: %w", err)
	}
	path := filepath.Join(dir, File)
	record, err := readIdentity(path)
	interrupted := exists(filepath.Join(dir, replacedPartialDir))

	switch {
	case err != nil && !errors.Is(err, os.ErrNotExist):
		return nil, 0, fmt.Errorf("open identity %s: %w", path, err)
	case interrupted && record.Replaced && record.Hardware.IsSameMachine(hw):
		// The replacement was interrupted just before its last step, so finish it.
		if err := commitBackup(dir, disk); err != nil {
			return nil, 0, err
		}
	case interrupted, err == nil && !record.Hardware.IsSameMachine(hw):
		id, err := replaceIdentity(dir, hw, disk)
		return id, Replaced, err
	case err != nil:
		id, err := createIdentity(dir, hw, disk, false)
		return id, Created, err
	}

	id, err := newIdentity(dir, disk, record)
	if err != nil {
		return nil, 0, fmt.Errorf("open identity %s: %w", path, err)
	}
	if now := record.Hardware.merge(hw); !record.Hardware.equal(now) {
		// Record the current hardware too, so that replacing parts one at a time never looks like another machine.
		id.file.Hardware = now
		if err := id.save(); err != nil {
			return nil, 0, err
		}
	}
	if record.Replaced {
		return id, Replaced, nil
	}
	return id, Loaded, nil
}

// ReplacedDir returns the backup of the state directory that was found on a cloned disk, while the outcome is
// [Replaced]. It returns "" if the disk's previous machine was itself a clone with an unconfirmed replacement, because
// only one backup is kept.
func (i *Identity) ReplacedDir() string {
	dir := filepath.Join(i.dir, replacedDir)
	if before, err := readIdentity(filepath.Join(dir, File)); err != nil || before.Replaced {
		return ""
	}
	return dir
}

// ConfirmReplaced records that the other machine's data outside the state directory has been removed. [Open] then no
// longer returns [Replaced].
func (i *Identity) ConfirmReplaced() error {
	i.file.Replaced = false
	return i.save()
}

// ID returns the peer ID.
func (i *Identity) ID() peer.ID { return i.id }

// PrivateKey returns the key in libp2p's form.
func (i *Identity) PrivateKey() libp2pcrypto.PrivKey { return i.p2p }

// Ed25519 returns the key in the standard library's form.
func (i *Identity) Ed25519() ed25519.PrivateKey { return i.key }

// Sign signs msg for the purpose that context names (Ed25519ctx, RFC 8032 §5.1), so that the signature is invalid for
// any other. context must have 1 to 255 bytes.
func (i *Identity) Sign(context string, msg []byte) ([]byte, error) {
	if context == "" {
		return nil, errors.New("sign: the context is empty")
	}
	sig, err := i.key.Sign(nil, msg, &ed25519.Options{Hash: crypto.Hash(0), Context: context})
	if err != nil {
		return nil, fmt.Errorf("sign as %q: %w", context, err)
	}
	return sig, nil
}

// SignedFields encodes fields as one message to sign. Each field has a length prefix, so different lists never give the
// same bytes.
func SignedFields(fields ...string) []byte {
	var msg []byte
	for _, f := range fields {
		msg = append(binary.BigEndian.AppendUint32(msg, uint32(len(f))), f...)
	}
	return msg
}

// ErrBadSignature means that the peer did not sign the message with that context.
var ErrBadSignature = errors.New("signature does not match")

// Verify checks a signature from [Identity.Sign].
func Verify(id peer.ID, context string, msg, sig []byte) error {
	if context == "" {
		return errors.New("verify: the context is empty")
	}
	pub, err := PublicKey(id)
	if err != nil {
		return fmt.Errorf("verify %q: %w", context, err)
	}
	if err := ed25519.VerifyWithOptions(
		pub, msg, sig, &ed25519.Options{Hash: crypto.Hash(0), Context: context},
	); err != nil {
		return fmt.Errorf("verify %q of %s: %w", context, id, ErrBadSignature)
	}
	return nil
}

// ErrInvalidID means that a peer ID is not the canonical encoding of a usable Ed25519 key.
var ErrInvalidID = errors.New("not a valid Ed25519 peer ID")

// Parse parses the peer ID in a record. It accepts what [PublicKey] accepts, and only in base58, because another
// encoding (CID) would give a node a second name.
func Parse(text string) (id peer.ID, ok bool) {
	id, err := peer.Decode(text)
	if err != nil || id.String() != text {
		return "", false
	}
	if _, err := PublicKey(id); err != nil {
		return "", false
	}
	return id, true
}

// idPrefix precedes the key in a binary peer ID: an identity multihash of 36 bytes, and libp2p's PublicKey protobuf
// with the type Ed25519 and 32 bytes of data.
const idPrefix = "\x00\x24\x08\x01\x12\x20"

// PublicKey returns the Ed25519 key that a peer ID holds. Errors wrap [ErrInvalidID].
//
// It is stricter than libp2p. Other protobuf encodings would give one key many IDs, of any length. A key that is not on
// the curve or has small order cannot be encrypted to, so it would break every secret that lists it as a recipient.
func PublicKey(id peer.ID) (ed25519.PublicKey, error) {
	key, canonical := strings.CutPrefix(string(id), idPrefix)
	if !canonical || len(key) != ed25519.PublicKeySize {
		return nil, fmt.Errorf("%.64q is %w: unsupported key type or encoding", id, ErrInvalidID)
	}
	point, err := new(edwards25519.Point).SetBytes([]byte(key))
	if err != nil {
		return nil, fmt.Errorf("%s is %w: the key is not on the curve", id, ErrInvalidID)
	}
	if point.MultByCofactor(point).Equal(edwards25519.NewIdentityPoint()) == 1 {
		return nil, fmt.Errorf("%s is %w: the key has small order", id, ErrInvalidID)
	}
	return ed25519.PublicKey(key), nil
}

// ShortID returns the last eight characters of a peer ID, for display. All Ed25519 peer IDs have the same prefix.
func ShortID(id peer.ID) string {
	s := id.String()
	return s[max(0, len(s)-8):]
}

func (i *Identity) String() string       { return i.id.String() }
func (i *Identity) GoString() string     { return i.id.String() }
func (i *Identity) LogValue() slog.Value { return slog.StringValue(i.id.String()) }

// createIdentity generates an identity, and returns it only once it is on disk.
func createIdentity(dir string, hw Hardware, disk stateDisk, replaced bool) (*Identity, error) {
	seed := make([]byte, ed25519.SeedSize)
	rand.Read(seed)
	id, err := newIdentity(dir, disk,
		identityRecord{Version: identityVersion, Seed: seed, Hardware: hw, Replaced: replaced})
	if err != nil {
		return nil, fmt.Errorf("create identity: %w", err)
	}
	id.file.ID = id.id.String()
	if err := id.save(); err != nil {
		return nil, err
	}
	return id, nil
}

func newIdentity(dir string, disk stateDisk, record identityRecord) (*Identity, error) {
	key := ed25519.NewKeyFromSeed(record.Seed)
	p2p, err := libp2pcrypto.UnmarshalEd25519PrivateKey(key)
	if err != nil {
		return nil, err
	}
	id, err := peer.IDFromPrivateKey(p2p)
	if err != nil {
		return nil, err
	}
	return &Identity{dir: dir, disk: disk, file: record, key: key, p2p: p2p, id: id}, nil
}

func (i *Identity) save() error {
	b, err := json.MarshalIndent(i.file, "", "  ")
	if err == nil {
		err = i.disk.Write(filepath.Join(i.dir, File), append(b, '\n'))
	}
	if err != nil {
		return fmt.Errorf("write identity: %w", err)
	}
	return nil
}

// readIdentity reads the identity file. Errors include os.ErrNotExist and ErrCorrupt.
func readIdentity(path string) (identityRecord, error) {
	info, err := os.Stat(path)
	if err != nil {
		return identityRecord{}, err
	}
	if info.Size() > maxIdentityFile {
		return identityRecord{}, ErrCorrupt
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return identityRecord{}, err
	}
	return parseIdentity(b)
}

func parseIdentity(b []byte) (identityRecord, error) {
	var r identityRecord
	if json.Unmarshal(b, &r) != nil { // the JSON error could quote the seed
		return identityRecord{}, ErrCorrupt
	}
	if r.Version > identityVersion {
		return identityRecord{}, fmt.Errorf("unsupported identity version %d, expected %d", r.Version, identityVersion)
	}
	if r.Version != identityVersion || len(r.Seed) != ed25519.SeedSize || r.Hardware.isEmpty() {
		return identityRecord{}, ErrCorrupt
	}
	id, err := newIdentity("", nil, r)
	if err != nil || subtle.ConstantTimeCompare([]byte(id.id.String()), []byte(r.ID)) != 1 {
		return identityRecord{}, ErrCorrupt
	}
	return r, nil
}
