package grub

// PasswordFile is the path on COS_OEM of the boot menu's password hash. Its directory is never encrypted. The hash
// is not in the boot environment, which is limited to [EnvSize] bytes and readable by every user.
const PasswordFile = "muster-disk/grub-password" //nolint:gosec // a path

// superuser is the user name at GRUB's password prompt.
const superuser = "admin"

// EncodePassword returns the contents of [PasswordFile] for a hash from grub-mkpasswd-pbkdf2.
func EncodePassword(hash string) []byte { return []byte(signature + "password=" + hash + "\n") }
