package steps

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/mudler/yip/pkg/schema"
	"github.com/stretchr/testify/require"
	"github.com/twpayne/go-vfs/v5"
)

// damaged is a file system whose homes can only be read.
type damaged struct{ *scratch }

func (d damaged) Chown(name string, uid, gid int) error {
	if strings.HasPrefix(name, homes) {
		return syscall.EROFS
	}
	return d.scratch.Chown(name, uid, gid)
}

func (d damaged) Mkdir(name string, perm os.FileMode) error {
	if strings.HasPrefix(name, homes) {
		return syscall.EROFS
	}
	return d.scratch.Mkdir(name, perm)
}

func TestADamagedDiskKeepsNobodyOut(t *testing.T) {
	files, err := newScratch()
	require.NoError(t, err)
	defer files.remove()
	c := staged(t, `  {initramfs: [{users: {a: {passwd: x}}}]}`)
	machine := Runner{FS: damaged{files}, Shell: &recorder{}}
	require.ErrorContains(t, machine.RunStage(t.Context(), "initramfs", c), "read-only")
	var found Trial
	require.NoError(t, found.logins(files))
	require.Equal(t, []Person{{Name: "a", Password: true, Console: true, Shell: "/bin/sh"}}, found.People)
}

func TestANewcomerDoesNotGetTheNumberOfAHomeElsewhere(t *testing.T) {
	files, err := newScratch()
	require.NoError(t, err)
	defer files.remove()
	require.NoError(t, vfs.MkdirAll(files, "/data/zoe", 0o755))
	require.NoError(t, files.Chown("/data/zoe", firstNumber, firstNumber))
	c := staged(t, `  {boot: [{users: {adam: {passwd: x}, zoe: {passwd: x, homedir: /data/zoe}}}]}`)
	require.NoError(t, Runner{FS: files}.RunStage(t.Context(), "boot", c))
	people, err := rowsOf(files, peopleFile)
	require.NoError(t, err)
	require.Equal(t, "1000", people.of("zoe")[2])
	require.Equal(t, "1001", people.of("adam")[2])
}

func TestAPasswordIsOneFieldOfItsLine(t *testing.T) {
	for text, kept := range map[string]bool{
		"$6$salt$hash": true, "$6$salt$hash\n": true, "$y$j9T$salt$hash": true, "$2b$10$hash": true, "!": true, "*": true,
		"$ecret": false, "$a$b:c": false, "a:b": false, "a\nroot::": false,
	} {
		secret, err := hashed(schema.User{PasswordHash: text})
		require.NoError(t, err)
		require.NotContains(t, secret, ":")
		require.NotContains(t, secret, "\n")
		require.Equal(t, kept, secret == strings.TrimSpace(text), text)
	}
}

// A user without any rights makes the link, and the next start would give the user what it leads to.
func TestNobodyGetsAFolderOfTheSystemsByALink(t *testing.T) {
	if testing.Short() {
		t.Skip("homes belong to their users, which needs root")
	}
	for _, link := range []string{"home/a/.ssh", "home/a/.ssh/authorized_keys"} {
		root := t.TempDir()
		for _, f := range image {
			if f[1] == "" {
				require.NoError(t, os.Mkdir(filepath.Join(root, f[0]), 0o755))
			} else {
				require.NoError(t, os.WriteFile(filepath.Join(root, f[0]), []byte(f[1]), 0o600))
			}
		}
		require.NoError(t, os.MkdirAll(filepath.Join(root, filepath.Dir(link)), 0o755))
		require.NoError(t, os.Chown(filepath.Join(root, "home/a"), 1000, 1000))
		target := filepath.Join(root, "etc/ssh")
		if filepath.Base(link) != ".ssh" {
			target += "/new"
		}
		require.NoError(t, os.Symlink(target, filepath.Join(root, link)))
		files := vfs.NewPathFS(vfs.OSFS, root)
		c := staged(t, `  {boot: [{users: {a: {ssh_authorized_keys: ["`+aKey+`"]}}}]}`)
		require.ErrorContains(t, Runner{FS: files}.RunStage(t.Context(), "boot", c), "is a link to what a does not own")
		uid, _ := ownerOf(files, "/etc/ssh")
		require.Zero(t, uid)
		require.NoFileExists(t, filepath.Join(root, "etc/ssh/new"))
	}
}
