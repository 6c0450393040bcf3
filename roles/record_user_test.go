package roles

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAccessLevel_IncludesLowerLevels(t *testing.T) {
	for i, have := range AccessLevels {
		for j, need := range AccessLevels {
			require.Equal(t, i >= j, have.Includes(need), "%s, where it takes %s", have, need)
		}
		for _, none := range []AccessLevel{"", "root", "Viewer"} {
			require.False(t, have.Includes(none))
			require.False(t, none.Includes(have))
			require.False(t, none.Includes(none))
		}
	}
}

func TestApprovalTTLSteps_CoversRequestedLifetime(t *testing.T) {
	for ttl, want := range map[time.Duration]int{time.Minute: 2, time.Hour: 2, time.Hour + 1: 3, 24 * time.Hour: 25} {
		require.Equal(t, want, ApprovalTTLSteps(ttl), ttl)
	}
}

func TestUser_IsManagedOnlyByMasters(t *testing.T) {
	f := newFixture(t)
	key := UserKey("node-laptop")
	anna := User{Name: "anna", Level: LevelViewer}
	with := func(change func(*User)) User { next := anna; change(&next); return next }

	f.requireAllowed(f.master, key, anna)
	f.requireRefused("not a master", f.w1, key, anna)
	f.requireRefused("invalid user name", f.master, key, with(func(o *User) { o.Name = "Anna S." }))
	f.requireRefused("invalid user name", f.master, key, with(func(o *User) { o.Name = "root" })) // a reserved name
	f.requireRefused("invalid user role", f.master, key, with(func(o *User) { o.Level = "root" }))
	f.requireRefused("`muster login`", f.master, UserKey("anna"), anna)
	f.requireRefused("is a node", f.master, UserKey(f.w1), anna)

	f.put(key, anna)
	f.requireAllowed(f.master, key, with(func(o *User) { o.Level = LevelAdmin }))
	require.NoError(t, f.propose(f.coordinator, txn{}.Del(key)))
	require.ErrorContains(t, f.propose(f.w1, txn{}.Del(key)), "not a master")

	found, known := LookupUser(f.fakeView, "node-laptop")
	require.True(t, known)
	require.Equal(t, anna, found)
	_, known = LookupUser(f.fakeView, f.w1)
	require.False(t, known)

	for i := range MaxUsers {
		f.put(UserKey(NodeID("node-"+string(rune('A'+i)))), anna)
	}
	f.requireRefused("64 users", f.master, UserKey("node-one-more"), anna)
}

// The only master may be lost, and a worker that stores its datastore backups must not be able to read them.
func TestSnapshotKey_IsReadableByAdminsButNotWorkers(t *testing.T) {
	f := newFixture(t)
	f.put(UserKey("node-anna"), User{Name: "anna", Level: LevelAdmin})
	f.put(UserKey("node-olaf"), User{Name: "olaf", Level: LevelOperator})
	key := SecretKey(SecretSnapshotKey)
	f.requireAllowed(f.coordinator, key, sealed(f.master, "node-anna"))
	f.requireRefused("restricted to masters", f.coordinator, key, sealed(f.master, "node-olaf"))
	f.requireRefused("restricted to masters", f.coordinator, key, sealed(f.master, f.w1))
	f.requireRefused("restricted to masters", f.coordinator, SecretKey(SecretServerToken), sealed(f.master, "node-anna"))
}

func TestSnapshotKey_ForgetsReadersOnlyWithTheKey(t *testing.T) {
	f := newFixture(t)
	readers := []NodeID{"node-anna"}
	f.put(KeySnapshotKey, SnapshotKey{Admins: readers, Unsaved: true})
	f.requireAllowed(f.master, KeySnapshotKey, SnapshotKey{Admins: readers})
	f.requireRefused("not a master", f.w1, KeySnapshotKey, SnapshotKey{Admins: readers})
	f.requireRefused("together with the key", f.master, KeySnapshotKey, SnapshotKey{})
}

func TestUser_AllowsMergeAndYieldsToTombstone(t *testing.T) {
	f := newFixture(t)
	f.put(RoleKey(f.coordinator), RoleRecord{Role: Master})
	key, tombstone := UserKey("node-laptop"), FormerUserKey("node-laptop")
	anna := User{Name: "anna", Level: LevelAdmin}
	f.requireAllowed(f.coordinator, key, anna)
	f.requireRefused("not a master", f.w1, key, anna)
	f.requireRefused("not a master", f.w1, tombstone, FormerUser{})
	f.requireAllowed(f.master, tombstone, FormerUser{})

	f.put(UserKey("node-other"), anna)
	require.Empty(t, ManualChange(f.fakeView), "two young halves of a site must still merge")
	f.requireRefused("still a user", f.master, FormerUserKey("node-other"), FormerUser{})

	f.put(tombstone, FormerUser{})
	f.requireRefused("was removed", f.coordinator, key, anna)
	require.ErrorContains(t, f.propose(f.w1, txn{}.Del(tombstone)), "not a master")
	require.NotEmpty(t, ManualChange(f.fakeView), "a merge would drop the tombstone")
}
