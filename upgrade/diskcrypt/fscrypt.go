package diskcrypt

import (
	"fmt"
	"os"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The kernel encrypts single folders of an ext4 (fscrypt, Documentation/filesystems/fscrypt.rst): names and contents.

// keyIdentifier is what the kernel calls a key: a sum that it makes of it.
type keyIdentifier [unix.FSCRYPT_KEY_IDENTIFIER_SIZE]byte

// addKey gives the file system that dir is on a key, until it is unmounted.
func addKey(dir string, key []byte) (keyIdentifier, error) {
	var request struct {
		unix.FscryptAddKeyArg
		key [unix.FSCRYPT_MAX_KEY_SIZE]byte
	}
	request.Key_spec.Type = unix.FSCRYPT_KEY_SPEC_TYPE_IDENTIFIER
	request.Raw_size = uint32(copy(request.key[:], key))
	err := fscryptIoctl(dir, unix.FS_IOC_ADD_ENCRYPTION_KEY, unsafe.Pointer(&request))
	return keyIdentifier(request.Key_spec.U[:]), err
}

// setEncryptionPolicy has all that will be in an empty folder encrypted.
func setEncryptionPolicy(dir string, name keyIdentifier) error {
	return fscryptIoctl(dir, unix.FS_IOC_SET_ENCRYPTION_POLICY, unsafe.Pointer(&unix.FscryptPolicyV2{
		Version:                   unix.FSCRYPT_POLICY_V2,
		Contents_encryption_mode:  unix.FSCRYPT_MODE_AES_256_XTS,
		Filenames_encryption_mode: unix.FSCRYPT_MODE_AES_256_CTS,
		Flags:                     unix.FSCRYPT_POLICY_FLAGS_PAD_32,
		Master_key_identifier:     name,
	}))
}

// policyKeyID is what the kernel calls the key of an encrypted folder.
func policyKeyID(dir string) (keyIdentifier, error) {
	answer := unix.FscryptGetPolicyExArg{Size: uint64(unsafe.Sizeof(unix.FscryptPolicyV2{}))}
	if err := fscryptIoctl(dir, unix.FS_IOC_GET_ENCRYPTION_POLICY_EX, unsafe.Pointer(&answer)); err != nil {
		return keyIdentifier{}, err
	}
	return keyIdentifier(answer.Policy[8:]), nil // the end of FscryptPolicyV2
}

func fscryptIoctl(dir string, request uintptr, argument unsafe.Pointer) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	defer f.Close() // only asked
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), request, uintptr(argument)); errno != 0 {
		return fmt.Errorf("encryption of %s: %w", dir, errno)
	}
	return nil
}
