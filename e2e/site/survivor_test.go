package site

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
)

// A shop of two machines has its witness behind the uplink, and its maintenance window is closed. It meets the failures
// in docs/requirements.md.
func TestReleaseShop_LoneSurvivorSellsWithoutWitness(t *testing.T) {
	ctx, config := t.Context(), newConfig(t)
	config.ReplaceAfter = 30 * time.Second
	site, customer := startShop(t, twoMasters, config)
	s := witnessedShop{site, customer}
	survivor := s.waitPrimary()
	lost := s.others(survivor)[0]
	hostname, instance := s.rows()[lost].Hostname, s.instanceOn(lost)
	customer.waitSelling()
	opens := time.Now().UTC().Add(6 * time.Hour)
	s.setConfig(survivor, "upgrade.window", opens.Format("15:04-")+opens.Add(3*time.Hour).Format("15:04 UTC"))
	s.waitConfigApplied(survivor, s.names()...)
	const findVolume = "ls -di /var/lib/rancher/k3s/storage/*/pgdata/PG_VERSION"
	volume := s.run(lost, "sh", "-c", findVolume)

	s.sellsAfter("the uplink drops", s.cutUplink)
	require.NoError(t, s.kill(lost))
	t.Log(s.waitWhy(shortTimeout, survivor, "Quorum is lost"))
	assert.NotContains(t, s.run(survivor, "ip", "address"), s.shopAddress().String()+"/")
	s.sellsAfter("the replica's machine has died too, and the uplink returns", s.restoreUplink)

	s.waitSoleMaster(survivor)
	s.sellsAfter("the lone survivor's uplink drops", s.cutUplink)
	t.Log(s.waitWhy(shortTimeout, survivor, "The site is degraded", hostname))
	s.sellsAfter("it reboots offline", func() { require.NoError(t, s.Restart(ctx, survivor)) })

	s.sellsAfter("the dead machine returns, and then the uplink", func() {
		require.NoError(t, s.Start(ctx, lost))
		// The machine is a master again, but cannot join until both have reached the witness.
		s.waitCondition(shortTimeout, survivor, condition.WitnessEnrolmentFailed)
		require.NoError(t, s.checkNoTiebreaker(survivor))
		customer.waitSelling()
		s.restoreUplink()
		s.waitFaultTolerance(survivor, func(tolerance api.FaultTolerance) bool { return tolerance.Witness != "" })
		s.waitReplicaHasSales(instance)
	})
	assert.Equal(t, volume, s.run(lost, "sh", "-c", findVolume), "the volume has stayed in place")
	s.waitWhy(readyTimeout, lost, "The site is healthy")

	s.sellsAfter("it dies again, and is removed", func() {
		require.NoError(t, s.kill(lost))
		s.waitSoleMaster(survivor)
		s.run(survivor, "muster", "node", "remove", hostname, "--yes", "--lose-volumes", "shop/"+instance)
	})
	s.sellsAfter("the uplink drops after the removal", s.cutUplink)
	sold := customer.receipts()
	assert.Subset(t, customer.stored(), sold)
}

// witnessedShop is a shop of two machines with a witness.
type witnessedShop struct {
	*postgresSite
	customer *customer
}

func (s witnessedShop) cutUplink()     { s.filterWitness("--insert") }
func (s witnessedShop) restoreUplink() { s.filterWitness("--delete") }

func (s witnessedShop) filterWitness(action string) {
	drop := s.onSwitch("iptables", action, "INPUT", "-p", "tcp", "--dport", strconv.Itoa(witnessPort), "-j", "DROP")
	require.NoError(s.t, drop.Run())
}

// sellsAfter requires more sales after an event than a lease on the virtual IP would last for, and logs their pause.
func (s witnessedShop) sellsAfter(title string, event func()) {
	s.t.Helper()
	start := time.Now()
	event()
	s.customer.waitSelling()
	s.customer.waitSelling()
	s.logPause(fmt.Sprintf("%s (watched for %s)", title, time.Since(start).Round(time.Second)), s.customer.longestPause(start))
}

func (s witnessedShop) waitSoleMaster(survivor string) {
	s.t.Helper()
	s.eventually(replaceTimeout, survivor+" has no tiebreaker", func() error {
		if record := s.tiebreaker(survivor); record == "" || strings.Contains(record, "witness") {
			return errors.New(record)
		}
		return nil
	})
	s.waitEtcdMembers(shortTimeout, survivor)
}

// waitReplicaHasSales waits until an instance is a replica, and has every sale that was acknowledged before the call.
func (s witnessedShop) waitReplicaHasSales(instance string) {
	s.t.Helper()
	sold := s.customer.receipts()
	query := fmt.Sprintf("SELECT count(*) FROM sales WHERE pg_is_in_recovery() AND number IN (%s)",
		strings.ReplaceAll(strings.Trim(fmt.Sprint(sold), "[]"), " ", ","))
	s.eventually(readyTimeout, instance+" has caught up", func() error {
		out, err := s.kubectl("exec", "--namespace=shop", instance, "--container=postgres", "--", "psql", "app", "-Atc", query)
		if err == nil && strings.TrimSpace(out) != strconv.Itoa(len(sold)) {
			err = fmt.Errorf("it has %q of %d sales", out, len(sold))
		}
		return err
	})
	s.t.Logf("the replica has all %d sales", len(sold))
}
