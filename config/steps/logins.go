package steps

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/mudler/yip/pkg/schema"
	"github.com/twpayne/go-vfs/v5"

	"github.com/muster-edge/muster/config/stagespec"
)

// A boot starts with the image's account files, so the stages only ever add users. To change a user on a running
// machine, the agent needs to know what the stages have made of that user, and what the image had. Each boot therefore
// records both. Users whose configuration is unchanged are never touched.

// loginsFile holds the [loginRecords]. Like the changes to the account files, it is gone after a reboot.
const loginsFile = "/run/muster/logins.json"

// login identifies what the steps that run on every boot give to one user.
type login struct {
	// Account is a digest of the user's definitions, without their keys. It is empty if the steps only authorize keys.
	Account string `json:"account,omitempty"`
	// Keys are the sorted digests of the user's keys and key sources.
	Keys []string `json:"keys,omitempty"`
}

// interrupted takes the place of a digest during a change. It matches no configuration, so the next sync repeats or
// reverts the change.
const interrupted = "interrupted"

func (l login) equal(other login) bool {
	return l.Account == other.Account && slices.Equal(l.Keys, other.Keys)
}

// exceeds reports whether l may give access that next does not.
func (l login) exceeds(next login) bool {
	losesKey := slices.ContainsFunc(l.Keys, func(id string) bool { return !slices.Contains(next.Keys, id) })
	return losesKey || (l.Account != "" && l.Account != next.Account)
}

// loginRecord is a login that was applied in this boot.
type loginRecord struct {
	login
	Original originalAccount `json:"original"`
}

// loginRecords holds the records by user name.
type loginRecords map[string]loginRecord

// loadLoginRecords returns no records if the file is missing or corrupt. Existing accounts then count as the image's.
func loadLoginRecords(files vfs.FS) (loginRecords, error) {
	text, err := files.ReadFile(loginsFile)
	if err != nil && !isAbsent(err) {
		return nil, fmt.Errorf("read the list of managed users: %w", err)
	}
	var all loginRecords
	if json.Unmarshal(text, &all) != nil || all == nil {
		return loginRecords{}, nil
	}
	return all, nil
}

// changed returns the sorted names of the users whose records differ from wanted.
func (all loginRecords) changed(wanted map[string]login) []string {
	names := slices.AppendSeq(slices.Collect(maps.Keys(all)), maps.Keys(wanted))
	slices.Sort(names)
	return slices.DeleteFunc(slices.Compact(names), func(name string) bool { return all[name].equal(wanted[name]) })
}

// wantedLogins returns the logins by user name.
func wantedLogins(s stagespec.LoginSteps) map[string]login {
	all := map[string]login{}
	for name, lines := range s.Keys {
		var l login
		if definitions := s.Definitions(name); len(definitions) > 0 {
			l.Account = stagespec.Digest(definitions)
		}
		for _, line := range lines {
			l.Keys = append(l.Keys, stagespec.Digest(line))
		}
		slices.Sort(l.Keys)
		all[name] = l
	}
	return all
}

// prepareLogins runs before the first step of a boot that can create a user. It authorizes the keys at once, so that
// cached ones work without waiting for the network stage.
func (m *machine) prepareLogins() error {
	errs := []error{m.reserveUIDs(), m.reserveGIDs(), m.recordLogins(), m.revokeStaleKeys()}
	for user, entries := range stagespec.FindLoginSteps(m.steps).Keys {
		errs = append(errs, addKeys(m.files, user, entries))
	}
	return errors.Join(errs...)
}

// recordLogins records the logins that this boot's stages are about to create.
func (m *machine) recordLogins() error {
	records, err := loadLoginRecords(m.files)
	if err != nil {
		return err
	}
	known := len(records)
	for name, wanted := range wantedLogins(stagespec.FindLoginSteps(m.steps)) {
		if _, recorded := records[name]; recorded { // the stage runs again for config_url
			continue
		}
		original, err := readOriginalAccount(m.files, name)
		if err != nil {
			return err
		}
		records[name] = loginRecord{wanted, original}
	}
	if len(records) == known {
		return nil
	}
	return saveJSON(m.files, loginsFile, records)
}

// errPartialConfig prevents a typo from locking users out.
var errPartialConfig = errors.New("no user or SSH key is removed while a configuration file is ignored; " +
	"run `muster config show` on the node to find the file")

// syncLogins applies the logins that differ from their records. As in a boot, a login that fails is not tried again
// until it changes, so it does not hold up later configurations.
func (r Runner) syncLogins(ctx context.Context, m *machine, s stagespec.Stages) error {
	records, err := loadLoginRecords(m.files)
	if err != nil {
		return err
	}
	steps := stagespec.FindLoginSteps(m.steps)
	wanted := wantedLogins(steps)
	change := loginChange{steps: steps, before: maps.Clone(records), keys: map[string][]string{}}
	names := records.changed(wanted)
	if len(names) == 0 {
		return nil
	}
	for _, name := range names {
		if records[name], err = change.add(m, name, wanted[name]); err != nil {
			return err
		}
	}
	if err := saveJSON(m.files, loginsFile, records); err != nil {
		return err
	}

	if err := m.revokeStaleKeys(); err != nil {
		return err
	}
	for _, name := range change.accounts {
		if err := restoreAccount(m.files, name, records[name].Original); err != nil {
			return fmt.Errorf("remove user %s: %w", name, err)
		}
	}
	remaining := change.remainingSteps()
	if len(change.accounts) > 0 { // the users with a password may have changed
		stages, _ := s.Steps() // Check reports invalid stages
		remaining = append(remaining, s.SSHDStep(stages))
	}
	failed := errors.Join(r.run(ctx, "users", remaining, nil), r.configureSSHD(ctx))
	if ctx.Err() != nil {
		return ctx.Err()
	}
	for _, name := range names {
		records[name] = loginRecord{wanted[name], records[name].Original}
	}
	return errors.Join(failed, saveJSON(m.files, loginsFile, records))
}

// loginChange collects the work of one sync.
type loginChange struct {
	steps  stagespec.LoginSteps
	before loginRecords

	accounts  []string            // the users whose accounts are created, replaced or removed
	keys      map[string][]string // the keys and sources to authorize, by user
	loggedOut []string            // the UIDs of the users who lose access
}

// add plans the change of one user, and returns the record that applies until the change is complete.
func (c *loginChange) add(m *machine, name string, wanted login) (pending loginRecord, err error) {
	passwd, err := readAccountDB(m.files, passwdFile)
	if err != nil {
		return pending, err
	}
	before := c.before[name]
	entry := passwd.lookup(name)
	if before.exceeds(wanted) {
		if m.partial {
			return pending, fmt.Errorf("change user %s: %w", name, errPartialConfig)
		}
		if entry != nil {
			c.loggedOut = append(c.loggedOut, entry[2])
		}
	}
	pending = before
	pending.Keys = []string{interrupted}
	for _, line := range c.steps.Keys[name] {
		// A known source is not fetched again, so that another key can be removed while its server is unreachable.
		id := stagespec.Digest(line)
		if isKnown := entry != nil && slices.Contains(before.Keys, id); isKnown && stagespec.IsKeySource(line) {
			pending.Keys = append(pending.Keys, id)
		} else {
			c.keys[name] = append(c.keys[name], line)
		}
	}
	if before.Account != wanted.Account {
		c.accounts = append(c.accounts, name)
		pending.Account = interrupted
	}
	if before.Account == "" {
		pending.Original, err = readOriginalAccount(m.files, name)
	}
	return pending, err
}

// remainingSteps returns the steps that complete the change, once the old keys and accounts are gone.
func (c *loginChange) remainingSteps() (all []schema.Stage) {
	for _, users := range c.steps.Accounts {
		users = maps.Clone(users)
		maps.DeleteFunc(users, func(name string, _ schema.User) bool { return !slices.Contains(c.accounts, name) })
		if len(users) > 0 {
			all = append(all, schema.Stage{Users: users})
		}
	}
	var logouts []string
	for _, uid := range c.loggedOut {
		// Not by signal, because pods may run with the same UID. loginctl fails if the user has no session.
		logouts = append(logouts, "[ ! -d /run/systemd/system ] || loginctl terminate-user "+uid+" || :")
	}
	return append(all, schema.Stage{Commands: logouts, SSHKeys: c.keys})
}
