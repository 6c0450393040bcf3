package fleet

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/client"
	"github.com/muster-edge/muster/p2p/identity/identitytest"
	"github.com/muster-edge/muster/roles"
)

// during puts a check into a state for a period, which counts from the start of the change.
func during(state api.CheckState, from, to time.Duration) func(*fakeSite) {
	return func(s *fakeSite) {
		began := time.Now()
		s.checks = func(at time.Time) []api.Check {
			if elapsed := at.Sub(began); elapsed < from || elapsed > to {
				return nil
			}
			return []api.Check{{Name: api.CheckApplication, State: state}}
		}
	}
}

func awayFor(d time.Duration) func(*fakeSite) {
	return func(s *fakeSite) { s.offlineUntil = time.Now().Add(d) }
}

func named(name string) []api.Site { return []api.Site{{Name: name}} }

func TestApply_PassesRingOnlyIfOneSitePassesAndNoneIsWorse(t *testing.T) {
	sicken := during(api.CheckFailing, 0, time.Hour)
	badDisk := func(time.Time) []api.Check { return failing(api.CheckDisks, "a") }
	for name, c := range map[string]struct {
		ring0          []*fakeSite
		isFirstOffline bool
		// The results of two runs, with a site of ring 1 at the end. An empty second is the same as first.
		first, second string
	}{
		"healthy":           {ring0: []*fakeSite{{}}, first: "0 done done"},
		"one is offline":    {ring0: []*fakeSite{{}, {}}, isFirstOffline: true, first: "3 unreached done done"},
		"all are offline":   {ring0: []*fakeSite{{}}, isFirstOffline: true, first: "3 unreached waiting"},
		"one is deferred":   {ring0: []*fakeSite{{result: api.ConfigurationDeferred}, {}}, first: "3 deferred done done"},
		"all are deferred":  {ring0: []*fakeSite{{result: api.ConfigurationDeferred}}, first: "3 deferred waiting"},
		"one rolls back":    {ring0: []*fakeSite{{result: api.ConfigurationHalted}}, first: "1 failed waiting"},
		"one becomes worse": {ring0: []*fakeSite{{effect: sicken}, {}}, first: "1 worse done waiting"},
		"a check fails after the change has finished": {
			ring0: []*fakeSite{{effect: during(api.CheckFailing, 110*time.Second, time.Hour)}}, first: "1 worse waiting",
		},
		"a check recovers": {ring0: []*fakeSite{{effect: during(api.CheckFailing, 0, 2*time.Minute)}}, first: "0 done done"},
		"updating for a while": {
			ring0: []*fakeSite{{effect: during(api.CheckInterrupted, 0, 10*time.Minute)}}, first: "0 done done",
		},
		"keeps updating": {
			ring0: []*fakeSite{{effect: during(api.CheckInterrupted, 0, 24*time.Hour)}}, first: "3 progressing waiting",
		},
		"degraded before":    {ring0: []*fakeSite{{checks: badDisk}}, first: "0 done done"},
		"degraded, and more": {ring0: []*fakeSite{{checks: badDisk, effect: sicken}}, first: "1 worse waiting"},
		"reboots":            {ring0: []*fakeSite{{effect: awayFor(9 * time.Minute)}}, first: "0 done done"},
		"reply is lost":      {ring0: []*fakeSite{{losesReply: true}}, first: "0 done done"},
		"never finishes": {
			ring0: []*fakeSite{{result: api.ConfigurationProgressing}, {}}, first: "3 progressing done waiting",
		},
		"vanishes": {
			ring0: []*fakeSite{{effect: awayFor(time.Hour)}, {}},
			first: "1 failed done waiting", second: "3 unreached done waiting",
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, s := range c.ring0 {
				s.ring = "0"
			}
			testFleet(t, append(c.ring0, &fakeSite{ring: "1"}), func(t *testing.T, f *fakeFleet) {
				if c.isFirstOffline {
					c.ring0[0].offlineUntil = forever
				}
				f.release("v2")
				f.run(c.first, Plan{})
				f.run(cmp.Or(c.second, c.first), Plan{})
				for name, s := range f.sites {
					require.LessOrEqual(t, s.changes, 1, name)
				}
			})
		})
	}
}

func TestApply_SendsNoFilesWithoutConfirmation(t *testing.T) {
	testFleet(t, inRings("0"), func(t *testing.T, f *fakeFleet) {
		f.release("v2")
		f.compare(Plan{})
		require.True(t, f.last.NeedsConfirmation())
		require.NoError(t, f.last.Apply(t.Context(), ApplyOptions{Progress: t.Logf}))
		synctest.Wait()
		require.Zero(t, f.sites["s0"].changes)
	})
}

func TestApply_DoesNotCountSiteThatPinsAnotherRelease(t *testing.T) {
	testFleet(t, inRings("0", "0", "1", "1"), func(_ *testing.T, f *fakeFleet) {
		f.sites["s1"].offlineUntil, f.sites["s2"].result = forever, api.ConfigurationHalted
		f.write("sites/s0.yaml", "upgrade.release: shop:v2")
		f.release("v3")
		f.run("3 done unreached waiting waiting", Plan{})
		f.run("3 waiting", Plan{Selected: named("s3")})
		f.run("1 done skipped failed waiting", Plan{Skipped: named("s1")})
	})
}

func TestApply_SendsUrgentSecretWithoutWaitingRelease(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(t *testing.T, f *fakeFleet) {
		f.write("labels/ring=0.yaml", "upgrade.ring_wait: 12h")
		f.write("sites/s0.yaml", "applications.values.till: {key: a}")
		f.release("v2")
		f.run("3 done waiting", Plan{})
		require.NotContains(t, f.last.Sites[1].Reason, "own value")

		f.write("sites/s1.yaml", "applications.values.till: {key: b}\nupgrade.release: shop:v1")
		f.run("3 waiting", Plan{Selected: named("s1"), Now: true})
		require.Regexp(t, "own value.*--skip-wait", f.last.Sites[0].Reason)
		f.run("0 done", Plan{Selected: named("s1"), Now: true, SkipWait: true})
	})
}

func TestApply_RemembersFailureBetweenRuns(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(t *testing.T, f *fakeFleet) {
		f.sites["s0"].effect = during(api.CheckFailing, 5*time.Hour, 5*time.Hour+time.Minute)
		f.write("labels/ring=0.yaml", "upgrade.ring_wait: 12h")
		f.release("v2")
		f.run("3 done waiting", Plan{})
		time.Sleep(13 * time.Hour)
		require.Equal(t, StateHealthy, f.state("s1"))
		f.run("1 worse waiting", Plan{SkipWait: true})
		require.Equal(t, StateStalled, f.state("s1"))

		f.run("3 done waiting", Plan{Retry: true})
		require.Equal(t, StateHealthy, f.state("s1"))
		time.Sleep(37 * time.Hour)
		require.Equal(t, StateStalled, f.state("s1"), "nobody has repeated the command")
		f.run("0 done done", Plan{})
		require.Equal(t, StateHealthy, f.state("s1"))

		f.release("v3")
		f.run("0 done done", Plan{SkipWait: true})
	})
}

func TestApply_DoesNotLetNextChangeHideFailure(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(_ *testing.T, f *fakeFleet) {
		f.sites["s0"].effect = during(api.CheckFailing, 0, 24*time.Hour)
		f.release("v2")
		f.run("1 worse waiting", Plan{})
		f.write("sites/s0.yaml", "p2p.loglevel: debug")
		f.run("1 worse waiting", Plan{})
	})
}

func TestApply_ComparesValuesThatDifferPerSiteByPath(t *testing.T) {
	testFleet(t, inRings("0", "1", "1"), func(_ *testing.T, f *fakeFleet) {
		setKeys := func(key string, sites ...string) {
			for _, site := range sites {
				f.write("sites/"+site+".yaml", "upgrade.ring_wait: 1h\napplications.values.till: {key: "+key+site+"}")
			}
			f.commit()
		}
		setKeys("a", "s0", "s1", "s2")
		f.run("3 done waiting waiting", Plan{})
		time.Sleep(2 * time.Hour)
		f.run("0 done done done", Plan{})

		setKeys("b", "s0")
		f.run("0 done done done", Plan{})
		time.Sleep(2 * time.Hour)
		setKeys("c", "s1", "s2") // the pilot's earlier change says nothing about this one
		f.run("3 done done waiting", Plan{})
		time.Sleep(2 * time.Hour)
		f.run("0 done done done", Plan{})

		f.sites["s0"].offlineUntil = forever
		setKeys("d", "s1")
		f.run("3 unreached done done", Plan{})
		setKeys("e", "s0", "s1")
		f.run("3 unreached waiting done", Plan{})
	})
}

func TestApply_ReturnsToLastGoodRevisionWithoutRing(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(_ *testing.T, f *fakeFleet) {
		f.release("v2")
		f.run("0 done done", Plan{})
		f.sites["s0"].offlineUntil = forever
		f.release("v1")
		f.run("3 unreached done", Plan{})
		f.release("v2")
		f.run("3 unreached waiting", Plan{})
	})
}

func TestApply_LeavesSiteThatWentOfflineAfterPreview(t *testing.T) {
	testFleet(t, inRings("0", "0", "1"), func(t *testing.T, f *fakeFleet) {
		f.release("v2")
		f.compare(Plan{})
		f.sites["s0"].offlineUntil = forever
		f.apply(t.Context(), "3 unreached done done")
		f.sites["s0"].offlineUntil = time.Time{}
		f.run("0 done done done", Plan{})
	})
}

func TestApply_OverwritesChangeByHandOnlyIfAsked(t *testing.T) {
	testFleet(t, inRings("0"), func(t *testing.T, f *fakeFleet) {
		f.release("v2")
		f.compare(Plan{Overwrite: true})
		f.sites["s0"].current.Revision = &roles.Revision{Number: 3, Author: "ben"}
		f.apply(t.Context(), "3 differs")
		f.run("4 edited", Plan{Force: true})
		require.Contains(t, f.last.Sites[0].Reason, "ben")
		require.Zero(t, f.sites["s0"].changes)
		f.run("0 done", Plan{Overwrite: true})
	})
}

func TestApply_HoldsRingForReleaseThatAnOperatorHasUndone(t *testing.T) {
	testFleet(t, inRings("0", "0", "1"), func(t *testing.T, f *fakeFleet) {
		f.write("labels/ring=0.yaml", "upgrade.ring_wait: 1h")
		f.release("v2")
		f.run("3 done done waiting", Plan{})
		pilot := f.sites["s0"]
		pilot.current.Overrides = []roles.Override{{Key: roles.OverrideRelease, Text: "v1", Author: "ben"}}
		time.Sleep(2 * time.Hour)
		f.run("4 edited done waiting", Plan{})
		require.Contains(t, f.last.Sites[0].Reason, "ben")
		f.run("3 done done waiting", Plan{Overwrite: true})
	})
}

func TestApply_RevokesSigningKeyWithoutRing(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(_ *testing.T, f *fakeFleet) {
		setKeys := func(keys string) { f.write("base.yaml", f.users+"cosign-key: "+keys) }
		setKeys("[old, new]")
		f.run("0 done done", Plan{})
		f.sites["s0"].offlineUntil = forever
		setKeys("[new, third]")
		f.run("3 unreached waiting", Plan{})
		setKeys("[new]")
		f.run("3 unreached done", Plan{})
	})
}

func TestApply_DemotesAdminWhileReleaseWaits(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(t *testing.T, f *fakeFleet) {
		f.addCarol()
		f.release("v1")
		f.run("0 done done", Plan{})
		f.sites["s0"].offlineUntil = forever
		f.users = strings.Replace(f.users, "carol, role: admin", "carol, role: viewer", 1)
		f.release("v2")
		f.run("3 unreached waiting", Plan{})
		require.Equal(t, roles.LevelViewer, f.sites["s1"].users()[1].Role)
		require.Contains(t, f.sites["s1"].text, "shop:v1")
	})
}

func TestApply_ReportsRingThatFrequentChangesKeepWaiting(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(t *testing.T, f *fakeFleet) {
		f.users += "upgrade.ring_wait: 20h\n"
		var states []State
		for i := range 8 {
			f.release(fmt.Sprint("v", i+2))
			f.run("3 done waiting", Plan{})
			time.Sleep(18 * time.Hour)
			states = append(states, f.state("s1"))
		}
		require.Equal(t, []State{StateHealthy, StateStalled}, slices.Compact(states))
		time.Sleep(4 * time.Hour)
		f.run("0 done done", Plan{})
		require.Equal(t, StateHealthy, f.state("s1"))
	})
}

func TestApply_RemovesLeaverWithoutGitAlthoughSiteClaimsCommit(t *testing.T) {
	testFleet(t, inRings("0", "0"), func(t *testing.T, f *fakeFleet) {
		_, remove := f.addCarol()
		f.release("v1")
		f.run("0 done done", Plan{})
		f.sites["s0"].current.Fleet.Source.Commit = "invented"
		remove()
		f.release("v1")
		f.run("4 newer done", Plan{})
		require.Len(t, f.sites["s1"].removed, 1)
	})
}

func TestApply_RetriesAndOverridesWindowOnlyIfAsked(t *testing.T) {
	canary := &fakeSite{ring: "2", result: api.ConfigurationHalted}
	testFleet(t, []*fakeSite{{ring: "10", result: api.ConfigurationDeferred}, canary}, func(_ *testing.T, f *fakeFleet) {
		f.release("v2")
		f.run("1 failed waiting", Plan{})
		canary.effect = func(s *fakeSite) { s.result = "" }
		f.run("1 failed waiting", Plan{Now: true})
		f.run("3 done deferred", Plan{Retry: true})
		f.run("0 done done", Plan{Now: true})
	})
}

func TestApply_StartsNoLaterRingAfterInterruption(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(t *testing.T, f *fakeFleet) {
		f.release("v2")
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		f.compare(Plan{})
		f.apply(ctx, "3 progressing waiting")
		f.run("0 done done", Plan{})
		require.Equal(t, 1, f.sites["s0"].changes)
	})
}

func TestApply_RefusedSiteHoldsOnlyRingsBehindIt(t *testing.T) {
	claimCommit := func(s *fakeSite) { s.current.Fleet.Source.Commit = strings.Repeat("1", 40) }
	refuse := func(s *fakeSite) { s.isInvalid = true }
	for want, c := range map[string]struct {
		site  string
		lie   func(*fakeSite)
		state State
	}{
		"4 done done done newer":            {"s3", claimCommit, StateStalled},
		"4 done newer done done":            {"s1", claimCommit, StateStalled},
		"4 newer waiting waiting waiting":   {"s0", claimCommit, StateStalled},
		"2 done done done invalid":          {"s3", refuse, StateHealthy},
		"2 invalid waiting waiting waiting": {"s0", refuse, StateHealthy},
	} {
		testFleet(t, inRings("0", "1", "1", "2"), func(t *testing.T, f *fakeFleet) {
			liar := f.sites[c.site]
			c.lie(liar)
			f.release("v2")
			f.commit()
			f.run(want, Plan{})
			require.Zero(t, liar.changes)
			require.Equal(t, c.state, f.state(c.site))

			liar.isInvalid = false
			f.run("0 done done done done", Plan{Force: true})
			require.Equal(t, StateHealthy, f.state(c.site))
		})
	}
}

func TestApply_IgnoresLaterRingsClaimAboutOfflinePilot(t *testing.T) {
	testFleet(t, inRings("0", "0", "1", "2"), func(_ *testing.T, f *fakeFleet) {
		f.run("0 done done done done", Plan{})
		f.sites["s0"].offlineUntil = forever
		f.sites["s3"].current.Fleet.OnTrial = map[string]roles.FleetRun{"s0": roles.FleetRun(forever.UnixMilli())}
		f.release("v2")
		f.run("3 unreached done done waiting", Plan{})
	})
}

func TestApply_DoesNotWaitForSiteThatNeedsIntermediateRelease(t *testing.T) {
	old := &fakeSite{ring: "0", result: api.ConfigurationHalted, effect: func(s *fakeSite) {
		s.current.Conditions = condition.ReleaseTooFarAhead.New().List().Explain(nil)
	}}
	testFleet(t, append(inRings("1", "1"), old), func(_ *testing.T, f *fakeFleet) {
		f.release("v9")
		f.run("3 behind done done", Plan{})
		old.effect = func(s *fakeSite) { s.result, s.current.Conditions = "", nil }
		f.write("sites/s2.yaml", "upgrade.release: shop:v5")
		f.run("0 done done done", Plan{})
	})
}

// addCarol adds an admin to the next base file. The result removes her again.
func (f *fakeFleet) addCarol() (key string, remove func()) {
	key, without := identitytest.PeerID(f.t, 1).String(), f.users
	f.users += "- {name: carol, role: admin, key: " + key + "}\n"
	return key, func() { f.users = without }
}

func TestApply_RemovesLeaverAtOnceAndChangesNothingElse(t *testing.T) {
	for want, obstacle := range map[string]func(*fakeSite){
		"3 unreached waiting": awayFor(time.Hour),
		"2 invalid waiting":   func(s *fakeSite) { s.isInvalid = true },
		"4 newer waiting":     func(s *fakeSite) { s.current.Fleet.Source.Commit = "--invented" },
	} {
		testFleet(t, inRings("0", "1"), func(t *testing.T, f *fakeFleet) {
			carol, remove := f.addCarol()
			f.release("v1")
			f.commit()
			f.run("0 done done", Plan{})

			obstacle(f.sites["s0"])
			f.write(DenyFile, carol)
			remove()
			f.release("v2")
			f.commit()
			f.run(want, Plan{})
			require.Equal(t, []string{carol}, f.sites["s1"].removed)
			require.Contains(t, f.sites["s1"].text, "shop:v1")
			require.Equal(t, f.sites["s0"].isOffline(), f.sites["s0"].removed == nil)

			f.sites["s0"].isInvalid = false
			time.Sleep(time.Hour)
			f.run("0 done done", Plan{Force: true})
			require.Equal(t, []string{carol}, f.sites["s0"].removed)
			record, err := f.last.Directory.readToken("s0")
			require.NoError(t, err)
			require.NotContains(t, record.To, carol)
		})
	}
}

func TestApply_DoesNotRetryFailedChangeWithRemoval(t *testing.T) {
	testFleet(t, []*fakeSite{{ring: "0", result: api.ConfigurationHalted}}, func(t *testing.T, f *fakeFleet) {
		_, remove := f.addCarol()
		f.release("v2")
		f.run("1 failed", Plan{})
		remove()
		f.release("v2")
		f.run("1 failed", Plan{})
		require.Len(t, f.sites["s0"].removed, 1)
		require.Equal(t, 1, f.sites["s0"].changes)
	})
}

func TestApply_IsDoneOnlyIfEverythingIsInEffect(t *testing.T) {
	testFleet(t, inRings("0", "0", "0"), func(_ *testing.T, f *fakeFleet) {
		f.sites["s0"].removed = []string{f.sites["s0"].users()[0].ID}
		f.sites["s1"].current.Fleet.Ignored = []string{"cosign-key: the key was revoked"}
		f.sites["s2"].current.Machines = []api.ConfigurationMachine{{Step: api.ConfigurationPartial}}
		f.run("3 partial partial partial", Plan{})
	})
}

func TestApply_ChangesNothingFromOldCheckout(t *testing.T) {
	testFleet(t, inRings("0", "1"), func(t *testing.T, anna *fakeFleet) {
		anna.commit()
		ben, withoutGit := anna.clone(), anna.clone()
		require.NoError(t, os.RemoveAll(filepath.Join(withoutGit.laptop.SharedDir, ".git")))
		ben.git("switch", "--detach") // so it has no upstream
		anna.addCarol()
		anna.release("v1")
		anna.commit()
		anna.run("0 done done", Plan{})
		for _, old := range []*fakeFleet{ben, withoutGit} {
			old.run("4 newer newer", Plan{Overwrite: true})
			require.Contains(t, old.last.Sites[0].Reason, "applied by anna, ")
			require.NoFileExists(t, old.last.Directory.Path(DenyFile))
			require.Empty(t, anna.sites["s0"].removed)
		}

		ben.release("v7")
		ben.run("4 newer newer", Plan{Force: true}) // only the edit is forced
		ben.git("restore", ".")

		ben.git("pull", "origin", "HEAD")
		anna.commit() // only the tokens, which Muster has written
		anna.run("0 done done", Plan{})
		ben.run("0 done done", Plan{})

		anna.release("v2")
		anna.commit()
		shallow := anna.clone("--depth=1")
		shallow.run("4 newer newer", Plan{})
		require.Contains(t, shallow.last.Sites[0].Reason, "git pull --unshallow")
		shallow.git("pull", "--unshallow")
		shallow.run("0 done done", Plan{})

		anna.git("revert", "--no-edit", "HEAD")
		anna.run("0 done done", Plan{})
		shallow.run("4 newer newer", Plan{})
		require.Contains(t, anna.sites["s1"].text, "shop:v1")
		shallow.git("switch", "--detach")
		shallow.run("0 done done", Plan{Force: true})
	})
}

func TestApply_OnlyRemovesUsersWhileBehindUpstream(t *testing.T) {
	testFleet(t, inRings("0"), func(t *testing.T, origin *fakeFleet) {
		carol, remove := origin.addCarol()
		origin.release("v1")
		origin.commit()
		origin.run("0 done", Plan{})
		remove()
		origin.release("v2")
		origin.commit()
		f := origin.clone()
		origin.release("v3") // which no site has seen, and the clone has not fetched
		origin.commit()

		f.run("4 differs", Plan{Force: true})
		require.Equal(t, []string{carol}, f.sites["s0"].removed)
		f.git("remote", "set-url", "origin", t.TempDir()) // the server is down
		f.run("4 differs", Plan{})
		require.Contains(t, f.sites["s0"].text, "shop:v1")
		f.git("merge")
		f.run("0 done", Plan{})
	})
}

func TestFormerUsers_AreThoseThatBranchHasListed(t *testing.T) {
	f := &fakeFleet{t: t, laptop: newLaptop(t)}
	list := func(file string, user int) {
		f.write(file, fmt.Sprintf("p2p.users: [{name: u%d, key: %s}]", user, identitytest.PeerID(t, user)))
	}
	former := func() (names []string) {
		users, err := openTestDirectory(t, f.laptop, nil).FormerUsers(t.Context())
		require.NoError(t, err)
		for _, u := range users {
			names = append(names, u.Name)
		}
		return names
	}
	list("base.yaml", 1)
	list("sites/a.yaml", 2)
	list("sites/.hidden.yaml", 9)
	f.git("init", "--initial-branch=main")
	require.Empty(t, former())
	f.commit()
	f.git("switch", "--create", "proposal")
	for _, user := range []int{3, 4} { // the reviewer sees only the last
		list("sites/a.yaml", user)
		f.commit()
	}
	f.git("switch", "main")
	f.git("merge", "--no-ff", "--no-edit", "proposal")
	require.Equal(t, []string{"u2"}, former())

	f.write("base.yaml", "")
	list("sites/a.yaml", 1)
	require.Equal(t, []string{"u4", "u2"}, former(), "u1 has only moved")
}

func TestApply_DoesNotUndoForcedEditFromCleanCheckout(t *testing.T) {
	testFleet(t, inRings("0"), func(t *testing.T, f *fakeFleet) {
		f.git("init")
		f.compare(Plan{})
		require.Equal(t, []string{"base.yaml", InventoryFile}, f.last.Checkout.Uncommitted)
		f.commit()
		timer := f.clone()
		f.addCarol()
		f.release("v2")
		f.run("0 done", Plan{Force: true})
		timer.run("4 edited", Plan{})
		require.Empty(t, f.sites["s0"].removed)
		f.commit()
		f.run("0 done", Plan{})
		require.False(t, f.sites["s0"].current.Fleet.Source.IsUncommitted)
	})
}

func TestCompareRings_OrdersNumbersThenNamesThenNone(t *testing.T) {
	rings := []string{"", "late", "10", "early", "2"}
	slices.SortFunc(rings, compareRings)
	require.Equal(t, []string{"2", "10", "early", "late", ""}, rings)
}

func TestCheckout_FindsDirectoryInLargerRepository(t *testing.T) {
	top := &fakeFleet{t: t, laptop: newLaptop(t)}
	top.write(".gitignore", "scratch/")
	for _, dir := range []string{"shops", "scratch"} {
		top.write(dir+"/"+InventoryFile, "name\na\n")
	}
	checkout := func(dir string) Checkout {
		laptop := client.Config{SharedDir: filepath.Join(top.laptop.SitesDir(), dir)}
		c, err := openTestDirectory(t, laptop, nil).Checkout(t.Context())
		require.NoError(t, err)
		return c
	}
	top.commit()
	first := checkout("shops")
	require.NotEmpty(t, first.Commit)
	require.Empty(t, first.Uncommitted)
	top.write("main.go", "")
	top.commit()
	require.Equal(t, first.Commit, checkout("shops").Commit)
	require.False(t, checkout("scratch").HasGit())
}
