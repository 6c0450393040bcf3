package upgrade

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/muster-edge/muster/internal/sanitize"
	"github.com/muster-edge/muster/upgrade/boot"
	"github.com/muster-edge/muster/upgrade/rootfs"
)

// ownerDepth is how many levels of a persistent path are searched for an owner. Deeper levels may hold millions of
// files, and the volumes of pods, whose numbers belong to other images.
const ownerDepth = 2

// account is an entry of passwd(5) or group(5).
type account struct {
	isGroup bool
	name    string
	id      uint32
	// Only a user has these. gid is that of the primary group.
	gid, home, shell string
}

// renumbering is an account of the running image that has another number in the new one.
type renumbering struct {
	account
	newID uint32
	file  string // a persistent file that it owns
}

// checkOwners returns ErrRenumbered if the image in transition.img changes the number of a user or group that owns
// persistent files. Packages number their users in the order of installation, so one more package can do that.
func (m *Machine) checkOwners(v volume, runningID string) error {
	before, err := m.runningAccounts(v, runningID)
	if err != nil {
		return fmt.Errorf("read the users of the running image: %w", err)
	}
	var after []account
	err = WithSlot(v.path(transitionSlot), false, func(root string) error {
		after, err = readAccounts(root)
		return err
	})
	if err != nil {
		return fmt.Errorf("read the users of the new image: %w", err)
	}
	layout := boot.BootedLayout()
	var owners []renumbering
	for _, old := range before {
		i := slices.IndexFunc(after, func(a account) bool { return a.isGroup == old.isGroup && a.name == old.name })
		if i < 0 || after[i].id == old.id {
			continue
		}
		file, err := old.findFile(m.Root, layout.DiskPaths())
		if err != nil {
			return fmt.Errorf("search for the files of %s: %w", old.name, err)
		}
		if file != "" {
			owners = append(owners, renumbering{old, after[i].id, file})
		}
	}
	if len(owners) == 0 {
		return nil
	}
	return renumberedError(owners, before)
}

// runningAccounts prefers the running image's slot to /etc, which also has the users of the cloud-config. Those keep
// their numbers in any image (package config/steps).
func (m *Machine) runningAccounts(v volume, id string) (accounts []account, err error) {
	for _, slot := range []string{Active, Passive} {
		if found, err := ReadSlot(v.path(slot)); err == nil && found.ID == id {
			err = WithSlot(v.path(slot), false, func(root string) error {
				accounts, err = readAccounts(root)
				return err
			})
			return accounts, err
		}
	}
	return readAccounts(m.Root)
}

// readAccounts returns the groups and then the users of the tree at root. Like libc, it skips malformed lines.
func readAccounts(root string) (accounts []account, err error) {
	for _, name := range []string{"etc/group", "etc/passwd"} {
		text, err := rootfs.ReadFile(root, name, mib)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
		for line := range strings.Lines(string(text)) {
			fields := make([]string, 7)
			copy(fields, strings.Split(strings.TrimSpace(line), ":"))
			if id, err := strconv.ParseUint(fields[2], 10, 32); err == nil {
				accounts = append(accounts, account{
					isGroup: name == "etc/group", name: fields[0], id: uint32(id), gid: fields[3], home: fields[5], shell: fields[6],
				})
			}
		}
	}
	return accounts, nil
}

// findFile returns a file of the account that is at most ownerDepth levels below one of dirs, or "". It follows no links.
func (a account) findFile(root string, dirs []string) (found string, _ error) {
	for _, dir := range dirs {
		top := filepath.Join(root, dir)
		err := filepath.WalkDir(top, func(path string, entry fs.DirEntry, err error) error {
			var info fs.FileInfo
			if err == nil {
				info, err = entry.Info()
			}
			below := strings.TrimPrefix(path, top)
			switch {
			case errors.Is(err, fs.ErrNotExist): // services are running
			case err != nil:
				return err
			case a.owns(info):
				found = dir + below
				return fs.SkipAll
			case entry.IsDir() && strings.Count(below, "/") == ownerDepth:
				return fs.SkipDir
			}
			return nil
		})
		if err != nil || found != "" {
			return found, err
		}
	}
	return "", nil
}

func (a account) owns(info fs.FileInfo) bool {
	stat := info.Sys().(*syscall.Stat_t)
	if a.isGroup {
		return stat.Gid == a.id
	}
	return stat.Uid == a.id
}

// renumberedError names the owners, and the Containerfile line that gives them their numbers in the accounts before.
// Debian's packages use an account that already exists.
func renumberedError(owners []renumbering, before []account) error {
	var changes, commands []string
	for _, a := range before {
		isPrimaryGroup := a.isGroup && slices.ContainsFunc(owners, func(o renumbering) bool {
			return !o.isGroup && o.gid == fmt.Sprint(a.id)
		})
		isOwner := slices.ContainsFunc(owners, func(o renumbering) bool { return o.account == a })
		switch {
		case !isOwner && !isPrimaryGroup:
		case a.isGroup: // with -f, the group may exist
			commands = append(commands, fmt.Sprintf("groupadd -f -g %d %s", a.id, a.name))
		default:
			commands = append(commands, fmt.Sprintf("useradd -r -u %d -g %s -d %s -s %s %s",
				a.id, a.gid, cmp.Or(a.home, "/"), cmp.Or(a.shell, "/bin/sh"), a.name))
		}
	}
	for _, o := range slices.Backward(owners) { // users first
		kind := "user"
		if o.isGroup {
			kind = "group"
		}
		changes = append(changes, fmt.Sprintf("%s %s (%d to %d) owns %s", kind, o.name, o.id, o.newID, sanitize.Truncate(o.file)))
	}
	return fmt.Errorf("%w: %w: %s. Add this line to the Containerfile, before it installs packages: `RUN %s`",
		ErrRefused, ErrRenumbered, strings.Join(changes, "; "), strings.Join(commands, " && "))
}
