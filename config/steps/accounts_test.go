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

	"github.com/muster-edge/muster/internal/systemtest"
)

// readOnlyFS is a file system with read-only home directories.
type readOnlyFS struct{ *scratchFS }

func (d readOnlyFS) Chown(name string, uid, gid int) error {
	if strings.HasPrefix(name, homeRoot) {
		return syscall.EROFS
	}
	return d.scratchFS.Chown(name, uid, gid)
}

func (d readOnlyFS) Mkdir(name string, perm os.FileMode) error {
	if strings.HasPrefix(name, homeRoot) {
		return syscall.EROFS
	}
	return d.scratchFS.Mkdir(name, perm)
}

func TestEnsureUsers_AllowsLoginWithReadOnlyHome(t *testing.T) {
	files, err := newScratchFS()
	require.NoError(t, err)
	defer files.remove()
	c := parseStages(t, `  {initramfs: [{users: {a: {passwd: x}}}]}`)
	machine := Runner{FS: readOnlyFS{files}, Shell: &recordingShell{}}
	require.ErrorContains(t, machine.RunStage(t.Context(), "initramfs", c), "read-only")
	passwd, _, shadow, err := readAccountDBs(files)
	require.NoError(t, err)
	require.Equal(t, "/bin/sh", passwd.lookup("a")[6])
	require.Regexp(t, `^\$6\$`, shadow.lookup("a")[1])
}

func TestEnsureUsers_ReservesUIDOfCustomHome(t *testing.T) {
	files, err := newScratchFS()
	require.NoError(t, err)
	defer files.remove()
	require.NoError(t, vfs.MkdirAll(files, "/data/zoe", 0o755))
	require.NoError(t, files.Chown("/data/zoe", minUID, minUID))
	c := parseStages(t, `  {boot: [{users: {adam: {passwd: x}, zoe: {passwd: x, homedir: /data/zoe}}}]}`)
	require.NoError(t, Runner{FS: files}.RunStage(t.Context(), "boot", c))
	passwd, err := readAccountDB(files, passwdFile)
	require.NoError(t, err)
	require.Equal(t, "1000", passwd.lookup("zoe")[2])
	require.Equal(t, "1001", passwd.lookup("adam")[2])
}

func TestUsers_KeepUIDAndHomeWithAnyImage(t *testing.T) {
	for name, accounts := range map[string]string{
		"it takes the UID":  "vendor:x:1000:1000::/var/vendor:/bin/sh\n",
		"it takes the name": "vendor:x:1001:1001::/var/vendor:/bin/sh\nann:x:1002:1002::/var/ann:/bin/sh\n",
	} {
		t.Run(name, func(t *testing.T) {
			files, err := newScratchFS()
			require.NoError(t, err)
			defer files.remove()
			require.NoError(t, files.Mkdir("/home/ann", 0o755))
			require.NoError(t, files.Chown("/home/ann", minUID, minUID))
			require.NoError(t, files.WriteFile(passwdFile, []byte(accounts), 0o644))
			r := Runner{FS: files, Shell: &recordingShell{}, Managed: true}
			for _, stage := range []string{"initramfs", "boot"} {
				require.NoError(t, r.RunStage(t.Context(), stage, parseStages(t, "  boot: [{users: {ann: {}}}]")))
			}
			passwd, err := readAccountDB(files, passwdFile)
			require.NoError(t, err)
			require.Equal(t, "1000", passwd.lookup("ann")[2])
			require.Equal(t, "/home/ann", passwd.lookup("ann")[5])
			require.Equal(t, "1001", passwd.lookup("vendor")[2])
		})
	}
}

func TestUsers_AccountFilesDoNotDependOnEarlierBoots(t *testing.T) {
	files, err := newScratchFS()
	require.NoError(t, err)
	defer files.remove()
	stages := parseStages(t, `  boot: [{users: {owner: {groups: [admin]}, second: {uid: "2000", groups: [admin]}}}]`)
	boot := func(imageUsers, imageGroups string) (passwd, groups accountDB) {
		require.NoError(t, files.RemoveAll("/run"))
		require.NoError(t, files.WriteFile(passwdFile, []byte("root:x:0:0::/root:/bin/sh\n"+imageUsers), 0o644))
		require.NoError(t, files.WriteFile(groupFile, []byte("admin:x:900:\n"+imageGroups), 0o644))
		for _, stage := range []string{"initramfs", "boot"} {
			require.NoError(t, Runner{FS: files, Shell: &recordingShell{}, Managed: true}.RunStage(t.Context(), stage, stages))
		}
		passwd, groups, _, err = readAccountDBs(files)
		require.NoError(t, err)
		return passwd, groups
	}
	wantPasswd, wantGroups := boot("", "")

	passwd, groups := boot("vendor:x:1000:1000::/opt/vendor:/bin/sh\n", "vendor:x:1000:\n")
	require.Equal(t, wantPasswd.lookup("owner"), passwd.lookup("owner"))
	require.Equal(t, "1001", groups.lookup("vendor")[2])
	require.Equal(t, []string{"1001", "1001"}, passwd.lookup("vendor")[2:4])

	passwd, groups = boot("", "")
	require.Equal(t, wantPasswd, passwd)
	require.Equal(t, wantGroups, groups)
}

func TestHashPassword_ReturnsSingleShadowField(t *testing.T) {
	for text, kept := range map[string]bool{
		"$6$salt$hash": true, "$6$salt$hash\n": true, "$y$j9T$salt$hash": true, "$2b$10$hash": true, "!": true, "*": true,
		"$ecret": false, "$a$b:c": false, "a:b": false, "a\nroot::": false,
	} {
		secret, err := hashPassword(schema.User{PasswordHash: text})
		require.NoError(t, err)
		require.NotContains(t, secret, ":")
		require.NotContains(t, secret, "\n")
		require.Equal(t, kept, secret == strings.TrimSpace(text), text)
	}
}

// An unprivileged user creates the symlink, and yip would make that user the owner of its target.
func TestAuthorizeKeys_IgnoresSymlinkInHome(t *testing.T) {
	systemtest.Needs(t, "root")
	for _, link := range []string{"home/a/.ssh", "home/a/.ssh/authorized_keys"} {
		root := t.TempDir()
		for _, f := range baseFiles {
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
		c := parseStages(t, `  {boot: [{users: {a: {ssh_authorized_keys: ["`+testKey+`"]}}}]}`)
		require.NoError(t, Runner{FS: files, Shell: &recordingShell{}}.RunStage(t.Context(), "boot", c))
		uid, _ := fileOwner(files, "/etc/ssh")
		require.Zero(t, uid)
		require.NoFileExists(t, filepath.Join(root, "etc/ssh/new"))
	}
}

func TestRunStage_RejectsInvalidUsersAndOwners(t *testing.T) {
	for step, want := range map[string]string{
		`users: {a: {passwd: x, primary_group: docker}}`:            "group docker does not exist",
		`users: {"a:x:0:0::/:/bin/sh\nb": {passwd: x}}`:             "the name may contain only",
		`users: {c: {passwd: x, homedir: "/:/bin/sh\nd:x:0:0::/"}}`: "contains a colon or a newline",
		`files: [{path: /etc/b, ownerstring: anna}]`:                "anna does not exist",
	} {
		files, err := newScratchFS()
		require.NoError(t, err)
		defer files.remove()
		require.ErrorContains(t, Runner{FS: files}.RunStage(t.Context(), "boot", parseStages(t, "  boot: [{"+step+"}]")), want)
		passwd, err := readAccountDB(files, passwdFile)
		require.NoError(t, err)
		require.Len(t, passwd, 1)
	}
}

func TestEnsureUsers_NeverTakesUIDOfRootFromHome(t *testing.T) {
	files, err := newScratchFS()
	require.NoError(t, err)
	defer files.remove()
	c := parseStages(t, `  boot: [{files: [{path: /home/a/.profile, permissions: 0600}], users: {a: {passwd: x}}}]`)
	require.NoError(t, Runner{FS: files}.RunStage(t.Context(), "boot", c))
	passwd, err := readAccountDB(files, passwdFile)
	require.NoError(t, err)
	require.NotEqual(t, "0", passwd.lookup("a")[2])
}
