package unlock

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"
	"github.com/google/go-tpm/tpmutil"
)

// TPMDevice is the kernel's TPM resource manager, which several processes can use concurrently. A TPM 1.2 has none.
const TPMDevice = "/dev/tpmrm0"

var (
	// ErrNoTPM means that the machine has no TPM, or that it is disabled. A firmware update may do that.
	ErrNoTPM = errors.New("this machine has no TPM 2.0")
	// ErrOtherMachine means that another TPM sealed the key: the disk was moved, the mainboard was replaced, or the TPM
	// was cleared. Only the recovery key can unlock the disk.
	ErrOtherMachine = errors.New("the disk key was sealed by a different TPM")
)

// sealedObject is a TPM object in its on-disk form.
type sealedObject struct {
	Public  []byte `json:"public"`
	Private []byte `json:"disk_key"` // encrypted by the TPM
}

// TPM is a TPM 2.0. No object is persisted in the TPM: each is stored on the disk, encrypted by a primary key that the
// TPM derives from its seed on demand. Clearing the TPM replaces the seed.
//
// No object depends on PCRs, so a firmware update cannot lock the disk. Each has the NoDA attribute, because a TPM
// counts power failures towards its dictionary attack lockout, and must unlock the disk even then.
//
// It is not safe for concurrent use.
type TPM struct{ conn transport.TPMCloser }

// OpenTPM opens the TPM at a device or an emulator's socket. It returns ErrNoTPM if there is none.
func OpenTPM(device string) (*TPM, error) {
	conn, err := tpmutil.OpenTPM(device)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, ErrNoTPM
	case err != nil:
		return nil, fmt.Errorf("open the TPM: %w", err)
	}
	return &TPM{transport.FromReadWriteCloser(conn)}, nil
}

// Close closes the connection to the TPM.
func (t *TPM) Close() error { return t.conn.Close() }

func (t *TPM) seal(secret []byte) (sealedObject, error) {
	return t.create(
		tpm2.TPMTPublic{
			Type: tpm2.TPMAlgKeyedHash, NameAlg: tpm2.TPMAlgSHA256,
			ObjectAttributes: tpm2.TPMAObject{FixedTPM: true, FixedParent: true, UserWithAuth: true, NoDA: true},
		},
		tpm2.TPM2BSensitiveCreate{Sensitive: &tpm2.TPMSSensitiveCreate{
			Data: tpm2.NewTPMUSensitiveCreate(&tpm2.TPM2BSensitiveData{Buffer: secret}),
		}},
	)
}

func (t *TPM) unseal(sealed sealedObject) (secret []byte, err error) {
	err = t.withParent(func(p parentKey) error {
		return t.withLoaded(p, sealed, func(l *tpm2.LoadResponse) error {
			u, err := tpm2.Unseal{
				ItemHandle: tpm2.AuthHandle{
					Handle: l.ObjectHandle, Name: l.Name, Auth: p.encryptedSession(tpm2.AESEncryption(128, tpm2.EncryptOut)),
				},
			}.Execute(t.conn)
			if err == nil {
				secret = u.OutData.Buffer
			}
			return err
		})
	})
	return secret, err
}

func (t *TPM) create(public tpm2.TPMTPublic, sensitive tpm2.TPM2BSensitiveCreate) (made sealedObject, err error) {
	err = t.withParent(func(p parentKey) error {
		c, err := tpm2.Create{
			ParentHandle: tpm2.AuthHandle{
				Handle: p.handle, Name: p.name, Auth: p.encryptedSession(tpm2.AESEncryption(128, tpm2.EncryptIn)),
			},
			InSensitive: sensitive,
			InPublic:    tpm2.New2B(public),
		}.Execute(t.conn)
		if err == nil {
			made = sealedObject{Public: c.OutPublic.Bytes(), Private: c.OutPrivate.Buffer}
		}
		return err
	})
	return made, err
}

// parentKey is the deterministic storage root key from the TCG's guidance, which encrypts all objects.
type parentKey struct {
	handle tpm2.TPMHandle
	name   tpm2.TPM2BName
	public tpm2.TPMTPublic
}

// encryptedSession returns a salted session that protects secrets from sniffing on the TPM bus.
func (p parentKey) encryptedSession(encryption tpm2.AuthOption) tpm2.Session {
	return tpm2.HMAC(tpm2.TPMAlgSHA256, 16, encryption, tpm2.Salted(p.handle, p.public))
}

func (t *TPM) withParent(do func(parentKey) error) error {
	made, err := tpm2.CreatePrimary{
		PrimaryHandle: tpm2.TPMRHOwner, InPublic: tpm2.New2B(tpm2.ECCSRKTemplate),
	}.Execute(t.conn)
	if err != nil {
		return fmt.Errorf("create the TPM primary key: %w", err)
	}
	public, err := made.OutPublic.Contents()
	if err == nil {
		err = do(parentKey{made.ObjectHandle, made.Name, *public})
	}
	return errors.Join(err, t.flush(made.ObjectHandle))
}

func (t *TPM) withLoaded(p parentKey, o sealedObject, do func(*tpm2.LoadResponse) error) error {
	loaded, err := tpm2.Load{
		ParentHandle: tpm2.AuthHandle{Handle: p.handle, Name: p.name, Auth: tpm2.PasswordAuth(nil)},
		InPrivate:    tpm2.TPM2BPrivate{Buffer: o.Private},
		InPublic:     tpm2.BytesAs2B[tpm2.TPMTPublic](o.Public),
	}.Execute(t.conn)
	if errors.Is(err, tpm2.TPMRCIntegrity) {
		return ErrOtherMachine
	}
	if err != nil {
		return fmt.Errorf("load an object into the TPM: %w", err)
	}
	return errors.Join(do(loaded), t.flush(loaded.ObjectHandle))
}

// flush unloads an object. A TPM may hold only three at a time.
func (t *TPM) flush(handle tpm2.TPMHandle) error {
	_, err := tpm2.FlushContext{FlushHandle: handle}.Execute(t.conn)
	return err
}
