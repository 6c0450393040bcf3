package diskcrypt

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"filippo.io/age"
	"filippo.io/age/agessh"
	"filippo.io/age/armor"
	"github.com/stretchr/testify/require"
	"golang.org/x/crypto/ssh"
	"golang.org/x/sys/unix"

	"github.com/muster-edge/muster/internal/systemtest"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/unlock"
)

func TestMain(m *testing.M) {
	systemtest.IsolateMounts()
	os.Exit(m.Run())
}

// testDisk is a powered-off disk, with one file for each partition, and the TPM of its machine.
type testDisk struct {
	dir     string
	openTPM func() (*unlock.TPM, error)
}

func (d testDisk) oem() string        { return filepath.Join(d.dir, "oem.disk") }
func (d testDisk) persistent() string { return filepath.Join(d.dir, "persistent.disk") }

// newDisk returns a disk as written by `muster deploy disk`, after it has been grown.
func newDisk(t testing.TB) testDisk {
	t.Helper()
	systemtest.Needs(t, "root")
	d := testDisk{tempDir(t), emulatedTPM(t)}
	runCommand(t, "mkfs.ext4", "-q", "-b", "1024", d.oem(), "3m")
	runCommand(t, "mkfs.ext4", "-q", "-b", "4096", "-L", Label, d.persistent(), "40m")
	return d
}

func (d testDisk) copy(t testing.TB) testDisk {
	t.Helper()
	to := testDisk{tempDir(t), d.openTPM}
	runCommand(t, "cp", "--sparse=always", d.oem(), d.persistent(), to.dir)
	return to
}

// tempDir returns a directory in memory, because the tests make hundreds of copies.
func tempDir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("/dev/shm", "muster-persistent-test-")
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	return dir
}

func runCommand(t testing.TB, name string, args ...string) {
	t.Helper()
	out, err := exec.Command(name, args...).CombinedOutput()
	require.NoError(t, err, "%s %v: %s", name, args, out)
}

// start boots the machine. off shuts it down.
func (d testDisk) start(t testing.TB) (p *Partition, off func()) {
	t.Helper()
	run := tempDir(t)
	oem, device := attach(t, d.oem(), 0), attach(t, d.persistent(), 0)
	require.NoError(t, unix.Mount(oem.Name(), run, "ext4", 0, ""))
	p = New(device.Name(), "test", run)
	p.mapper, p.consoles = tempDir(t), nil
	p.openTPM = d.openTPM
	var inside *os.File
	p.run = func(ctx context.Context, call toolCommand) error {
		args := slices.Clone(call.args)
		opens := slices.Contains(args, "open") && !slices.Contains(args, "--test-passphrase")
		switch {
		case call.name == "modprobe", slices.Contains(args, "plain"), slices.Contains(args, "close"):
			return nil // device-mapper is covered by e2e/os
		case opens:
			call.args = append(args[:len(args)-1], "--test-passphrase")
		}
		if err := runTool(ctx, call); err != nil || !opens {
			return err
		}
		inside = attach(t, d.persistent(), HeaderSize) // simulate the mapping without encryption
		return os.Symlink(inside.Name(), p.MappedDevice())
	}
	return p, func() {
		require.NoError(t, boot.SyncFS(run))
		require.NoError(t, unix.Unmount(run, 0))
		for _, loop := range []*os.File{oem, device, inside} {
			if loop != nil {
				_ = unix.IoctlSetInt(int(loop.Fd()), unix.LOOP_CLR_FD, 0) // autoclear is the fallback
				require.NoError(t, loop.Close())
			}
		}
	}
}

func attach(t testing.TB, file string, offset uint64) *os.File {
	t.Helper()
	f, err := os.OpenFile(file, os.O_RDWR, 0)
	require.NoError(t, err)
	defer f.Close()
	loop, err := boot.AttachLoop(f, os.O_RDWR, unix.LoopInfo64{Offset: offset})
	require.NoError(t, err)
	return loop
}

// owner is a user with an SSH key.
type owner struct {
	line    string // of authorized_keys
	private ed25519.PrivateKey
}

func newOwner(t testing.TB) owner {
	t.Helper()
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	key, err := ssh.NewPublicKey(public)
	require.NoError(t, err)
	return owner{string(ssh.MarshalAuthorizedKey(key)), private}
}

// recoveryKey decrypts the recovery file with the owner's key.
func (o owner) recoveryKey(t testing.TB, p *Partition) string {
	t.Helper()
	sealed, err := os.ReadFile(p.path(recoveryFile))
	require.NoError(t, err)
	identity, err := agessh.NewEd25519Identity(o.private)
	require.NoError(t, err)
	plain, err := age.Decrypt(armor.NewReader(bytes.NewReader(sealed)), identity)
	require.NoError(t, err)
	key, err := io.ReadAll(plain)
	require.NoError(t, err)
	return string(key)
}

func TestPartition_EncryptsOnceAndOpensOnEachBoot(t *testing.T) {
	d, owner := newDisk(t), newOwner(t)
	p, off := d.start(t)
	require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{"ecdsa-sha2-nistp256 AAAA card", owner.line}}))
	require.Equal(t, boot.Encrypted, boot.ProbeContent(p.Device))
	require.Equal(t, boot.Unused, boot.ProbeContent(p.MappedDevice()))
	require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true}), "already unlocked")
	off()
	for _, encrypt := range []bool{true, false} {
		p, off = d.start(t)
		require.NoError(t, p.Open(t.Context(), Policy{Encrypt: encrypt}), "an encrypted disk unlocks regardless of the configuration")
		off()
	}
}

func TestPartition_IsUnchangedIfEncryptionIsImpossible(t *testing.T) {
	owner := newOwner(t)
	for name, test := range map[string]struct {
		before    func(t *testing.T, p *Partition)
		owners    []string
		says      string
		configErr error
		plaintext bool // the partition may be mounted
	}{
		"no SSH key": {says: "cannot protect the recovery key"},
		"no SSH key that can decrypt": {
			owners: []string{"sk-ssh-ed25519@openssh.com AAAA", "github:somebody"}, says: "no admin",
		},
		"partition contains data": {
			owners: []string{owner.line}, says: "contains data", plaintext: true,
			before: func(t *testing.T, p *Partition) {
				at := tempDir(t)
				require.NoError(t, unix.Mount(p.Device, at, "ext4", 0, ""))
				require.NoError(t, os.WriteFile(at+"/mine", nil, 0o600))
				require.NoError(t, unix.Unmount(at, 0))
			},
		},
		"partition was pre-populated": {
			owners: []string{owner.line}, says: "contains data", plaintext: true,
			before: func(t *testing.T, p *Partition) {
				kept := tempDir(t)
				require.NoError(t, os.WriteFile(kept+"/mine", nil, 0o600))
				runCommand(t, "mkfs.ext4", "-q", "-F", "-b", "4096", "-d", kept, p.Device)
			},
		},
		"no kernel support": {
			owners: []string{owner.line}, says: "this image does not support disk encryption: no such cipher",
			before: func(_ *testing.T, p *Partition) {
				p.run = func(context.Context, toolCommand) error { return fmt.Errorf("no such cipher") }
			},
		},
		"unreadable configuration": {owners: []string{owner.line}, configErr: io.EOF, says: "EOF"},
		"no COS_OEM":               {says: "COS_OEM is not mounted", before: func(t *testing.T, p *Partition) { p.OEM = tempDir(t) }},
		"the TPM is broken": {
			owners: []string{owner.line}, says: "it does not answer",
			before: func(_ *testing.T, p *Partition) {
				p.openTPM = func() (*unlock.TPM, error) { return nil, fmt.Errorf("it does not answer") }
			},
		},
	} {
		t.Run(name, func(t *testing.T) {
			p, off := newDisk(t).start(t)
			defer off()
			if test.before != nil {
				test.before(t, p)
			}
			was, err := os.ReadFile(p.Device)
			require.NoError(t, err)
			err = p.Open(t.Context(), Policy{Encrypt: true, Recipients: test.owners, Err: test.configErr})
			require.Equal(t, test.plaintext, errors.Is(err, ErrNotEncrypted))
			require.ErrorContains(t, err, test.says)
			is, err := os.ReadFile(p.Device)
			require.NoError(t, err)
			require.True(t, bytes.Equal(was, is))
		})
	}
}

// emulatedTPM starts a TPM emulator for the duration of the test.
func emulatedTPM(t testing.TB) func() (*unlock.TPM, error) {
	t.Helper()
	systemtest.Needs(t, "swtpm")
	dir := tempDir(t)
	socket := filepath.Join(dir, "tpm")
	cmd := exec.Command("swtpm", "socket", "--tpm2", "--tpmstate", "dir="+dir, "--server", "type=unixio,path="+socket,
		"--ctrl", "type=unixio,path="+filepath.Join(dir, "control"), "--flags", "not-need-init,startup-clear")
	require.NoError(t, cmd.Start(), "hack/prepare installs swtpm")
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait() // it was killed
	})
	// The socket exists before the emulator listens on it.
	require.Eventually(t, func() bool {
		conn, err := net.Dial("unix", socket)
		return err == nil && conn.Close() == nil
	}, time.Minute, 10*time.Millisecond)
	return func() (*unlock.TPM, error) { return unlock.OpenTPM(socket) }
}

func noTPM() (*unlock.TPM, error) { return unlock.OpenTPM("/dev/no-such-tpm") }

func TestPartition_RefusesEncryptionWithoutTPM(t *testing.T) {
	d := newDisk(t)
	d.openTPM = noTPM
	before, err := os.ReadFile(d.persistent())
	require.NoError(t, err)
	p, off := d.start(t)
	defer off()

	err = p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{newOwner(t).line}})
	require.ErrorIs(t, err, unlock.ErrNoTPM)
	require.NotErrorIs(t, err, ErrNotEncrypted, "muster-init would mount the partition in plaintext")
	require.ErrorContains(t, err, "install.encrypted_partitions")
	after, err := os.ReadFile(p.Device)
	require.NoError(t, err)
	require.True(t, bytes.Equal(before, after))
	require.NoDirExists(t, p.path(""), "no key is stored")
}

func TestOpen_EncryptsOnlyOnRequest(t *testing.T) {
	p, off := newDisk(t).start(t)
	defer off()
	require.ErrorIs(t, p.Open(t.Context(), Policy{Recipients: []string{newOwner(t).line}}), ErrNotEncrypted)
	require.Equal(t, boot.Unused, boot.ProbeContent(p.Device))
	require.NoFileExists(t, p.path(lockFile))
}

func tryRecoveryKey(t *testing.T, p *Partition, key string) error {
	return p.tryKey(t.Context(), []byte(key), "--test-passphrase", p.Device)
}

// forEachPowerCut calls check with the disk as a power failure would leave it after each step of do.
func forEachPowerCut(t *testing.T, d testDisk, do func(p *Partition) error, check func(t *testing.T, after string, d testDisk)) {
	t.Helper()
	p, off := d.start(t)
	defer off()
	steps := 0
	p.step = func(name string) {
		steps++
		check(t, name, d.copy(t))
	}
	require.NoError(t, do(p))
	require.GreaterOrEqual(t, steps, 3)
}

func TestPartition_EncryptionSurvivesPowerCut(t *testing.T) {
	owner := newOwner(t)
	open := func(p *Partition) error {
		return p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{owner.line}})
	}
	forEachPowerCut(t, newDisk(t), open, func(t *testing.T, after string, d testDisk) {
		p, off := d.start(t)
		require.NoError(t, open(p), after)
		require.Equal(t, boot.Unused, boot.ProbeContent(p.MappedDevice()), after)
		require.NoFileExists(t, p.path(inProgressFile))
		require.NoError(t, tryRecoveryKey(t, p, owner.recoveryKey(t, p)), after)
		off()
		p, off = d.start(t)
		require.NoError(t, open(p), "%s: must not be formatted again", after)
		off()
	})
}

func TestPartition_RecoverReplacesLostLock(t *testing.T) {
	d, owner := newDisk(t), newOwner(t)
	p, off := d.start(t)
	require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{owner.line}}))
	key := owner.recoveryKey(t, p)
	require.NoError(t, os.Remove(p.path(lockFile)))
	off()

	p, off = d.start(t)
	require.ErrorIs(t, p.Recover(t.Context(), "ABCD"), ErrWrongKey)
	require.NoFileExists(t, p.path(lockFile))
	require.NoError(t, p.Recover(t.Context(), " "+strings.ToLower(key[:13])+"-"+key[13:]+"\n"))
	off()
	p, off = d.start(t)
	defer off()
	require.NoError(t, p.Open(t.Context(), Policy{}))
}

func TestPartition_PromptsForRecoveryKey(t *testing.T) {
	d, owner := newDisk(t), newOwner(t)
	p, off := d.start(t)
	require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{owner.line}}))
	key := owner.recoveryKey(t, p)
	require.NoError(t, os.Remove(p.path(lockFile)))
	off()

	p, off = d.start(t)
	defer off()
	c := p.openAtConsole(t)
	c.expect("LOCKED: the sealed disk key is missing from COS_OEM")
	c.enter("\nABCD", "wrong recovery key")
	c.enter(key, "Recovery key accepted")
	require.NoError(t, <-c.opened)
}

func TestPartition_KeepsLockWhileTPMIsDisabled(t *testing.T) {
	d, owner := newDisk(t), newOwner(t)
	p, off := d.start(t)
	require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{owner.line}}))
	key := owner.recoveryKey(t, p)
	before, err := os.ReadFile(p.path(lockFile))
	require.NoError(t, err)
	off()

	d.openTPM = noTPM
	p, off = d.start(t)
	defer off()
	require.ErrorIs(t, p.Recover(t.Context(), key), unlock.ErrNoTPM)
	c := p.openAtConsole(t)
	c.expect("LOCKED: the disk key is sealed by a TPM, but none was found")
	c.enter(key, "required again on the next boot: "+unlock.ErrNoTPM.Error())
	require.NoError(t, <-c.opened)
	after, err := os.ReadFile(p.path(lockFile))
	require.NoError(t, err)
	require.Equal(t, before, after)
}

// console simulates a user at the unlock prompt.
type console struct {
	t        *testing.T
	keyboard *os.File
	output   chan string
	opened   chan error
}

func (p *Partition) openAtConsole(t *testing.T) console {
	path := filepath.Join(tempDir(t), "console")
	require.NoError(t, unix.Mkfifo(path, 0o600))
	keyboard, err := os.OpenFile(path, os.O_RDWR, 0)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, keyboard.Close()) })
	c := console{t, keyboard, make(chan string, 100), make(chan error, 1)}
	p.consoles = []string{path, "/dev/null", "/dev/no-such-console"}
	p.Notify = func(text string) { c.output <- text }
	go func() { c.opened <- p.Open(t.Context(), Policy{}) }()
	return c
}

func (c console) expect(text string) {
	c.t.Helper()
	for {
		select {
		case line := <-c.output:
			if strings.Contains(line, text) {
				return
			}
		case <-time.After(time.Minute):
			require.Fail(c.t, "nobody says "+text)
		}
	}
}

func (c console) enter(line, answer string) {
	c.t.Helper()
	_, err := c.keyboard.WriteString(line + "\n")
	require.NoError(c.t, err)
	c.expect(answer)
}

func TestPartition_OpenStopsOnCancel(t *testing.T) {
	d := newDisk(t)
	p, off := d.start(t)
	require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{newOwner(t).line}}))
	require.NoError(t, os.Remove(p.path(lockFile)))
	off()
	p, off = d.start(t)
	defer off()
	ctx, cancel := context.WithCancel(t.Context())
	p.Notify = func(string) { cancel() }
	require.ErrorIs(t, p.Open(ctx, Policy{}), context.Canceled)
}

func TestWipe_DestroysKeysDespitePowerCut(t *testing.T) {
	d, owner := newDisk(t), newOwner(t)
	p, off := d.start(t)
	require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{owner.line}}))
	key := owner.recoveryKey(t, p)
	off()
	wiped := func(t *testing.T, after string, d testDisk) {
		p, off := d.start(t)
		defer off()
		require.NoError(t, Wipe(t.Context(), p.Device, p.OEM, func(string) {}), after)
		require.Equal(t, boot.Unused, boot.ProbeContent(p.Device), after)
		require.Error(t, tryRecoveryKey(t, p, key), after)
		for _, name := range []string{lockFile, recoveryFile, inProgressFile} {
			require.NoFileExists(t, p.path(name), after)
		}
		require.NoError(t, p.Open(t.Context(), Policy{Encrypt: true, Recipients: []string{owner.line}}), "%s: the next boot encrypts again", after)
	}
	p, off = d.start(t)
	require.NoError(t, Wipe(t.Context(), p.Device, p.OEM, func(name string) { wiped(t, name, d.copy(t)) }))
	off()
	wiped(t, "end", d)
}
