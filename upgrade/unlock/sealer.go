package unlock

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"errors"
	"fmt"
	"os"

	"github.com/google/go-tpm/tpmutil"
)

// Sealer keeps what somebody who copies the disk must not get. A machine's TPM is one. A machine without a TPM has a chip
// that keeps nothing: its secrets are on the disk beside what they open.
type Sealer interface {
	// seal returns a secret of at most 128 bytes in a form that this chip alone opens.
	seal(secret []byte) (sealedObject, error)
	// open returns ErrOtherMachine for what another chip sealed.
	open(sealed sealedObject) ([]byte, error)
	// newSigner makes a key that signs and never leaves the chip. Public is its point on P-256, uncompressed.
	newSigner() (signer sealedObject, public []byte, err error)
	// sign returns r and s, of 32 bytes each.
	sign(signer sealedObject, digest [32]byte) ([]byte, error)

	Close() error
}

// ErrOtherMachine is the answer of a chip that did not make what it is to open: the disk came from another machine, or
// this one got another mainboard, or somebody cleared its TPM. Only the recovery key opens the disk then.
var ErrOtherMachine = errors.New("this machine's TPM did not make the lock")

// ErrTPMMissing says that a TPM made the lock, and that the machine has none now. An update of the firmware may have
// switched it off.
var ErrTPMMissing = errors.New("this machine has no TPM now, and the lock needs it: switch it on in the firmware's settings")

// sealedObject is something of a chip's that lies on the disk.
type sealedObject struct {
	Public  []byte `json:"public,omitempty"`
	Private []byte `json:"private"`
}

// TPMDevice is where Linux has a machine's TPM. Several programs may use it at a time: the kernel keeps them apart.
const TPMDevice = "/dev/tpmrm0"

// OpenSealer returns the TPM at a device, or at the socket of an emulator. Where nothing is there, or only a TPM 1.2, the
// machine has none, and the chip is one that keeps nothing.
func OpenSealer(device string) (Sealer, error) {
	conn, err := tpmutil.OpenTPM(device)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return noTPM{}, nil
	case err != nil:
		return nil, fmt.Errorf("open the TPM: %w", err)
	}
	return newTPM(conn), nil
}

// IsTPM tells whether a chip keeps anything from somebody who copies the disk.
func IsTPM(sealer Sealer) bool { return sealer != Sealer(noTPM{}) }

// noTPM is the chip of a machine without a TPM: an object's private part is the secret itself.
type noTPM struct{}

func (noTPM) seal(secret []byte) (sealedObject, error) { return sealedObject{Private: secret}, nil }
func (noTPM) open(sealed sealedObject) ([]byte, error) { return sealed.Private, nil }
func (noTPM) Close() error                             { return nil }

func (noTPM) newSigner() (sealedObject, []byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return sealedObject{}, nil, err
	}
	private, err := key.Bytes()
	if err != nil {
		return sealedObject{}, nil, err
	}
	public, err := key.PublicKey.Bytes()
	return sealedObject{Private: private}, public, err
}

func (noTPM) sign(signer sealedObject, digest [32]byte) ([]byte, error) {
	key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), signer.Private)
	if err != nil {
		return nil, err
	}
	r, s, err := ecdsa.Sign(rand.Reader, key, digest[:])
	if err != nil {
		return nil, err
	}
	return encodeSignature(r.Bytes(), s.Bytes())
}
