package site

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api"
	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

// declaredNodePort is the port of the Service that deployDeclared creates.
const declaredNodePort = tillNodePort + 1

// deployDeclared deploys two replicas behind the Service web, and waits until they answer its declared request.
func (s workloadSite) deployDeclared() {
	s.t.Helper()
	require.NoError(s.t, s.apply(fmt.Sprintf(`{apiVersion: v1, kind: Service,
  metadata: {name: web, annotations: {muster/probe: /works}},
  spec: {type: NodePort, selector: {app: web}, ports: [{port: 8600, nodePort: %d}]}}`, declaredNodePort)))
	s.deploy(tillWorkload{kind: "Deployment", name: "web", replicas: 2})
	s.waitRequestsPass()
}

// requireFailedRequestsStopImage rolls out an image with which the pods of deployDeclared stay ready, so that only the
// request shows the defect.
func (s workloadSite) requireFailedRequestsStopImage(previous string) {
	s.t.Helper()
	s.waitRequestsPass()
	s.startRollout(s.master, buildImage(s.t, "fails-requests", nil))
	verdict := s.waitVerdict("fails-requests")
	require.Equal(s.t, rollout.PhaseHalted, verdict.State)
	s.requireReason(verdict.Conditions, condition.WorkloadBroken, tillWorkload{kind: "Service", name: "web"})
	s.waitOS(previous)
	s.waitRequestsPass()
	s.waitReady(readyTimeout)
}

func (s workloadSite) waitRequestsPass() {
	s.t.Helper()
	s.eventually(readyTimeout, "the declared request passes", func() error {
		status, err := s.status(s.master)
		if check := status.Health.Check(api.CheckApplication); err == nil && check.State != api.CheckPassing {
			err = fmt.Errorf("the check is %+v", check)
		}
		return err
	})
}

// followRemedy waits until the first root cause has this code, and runs each command of its remedy.
func (s workloadSite) followRemedy(code condition.Code) {
	s.t.Helper()
	var faults []api.Fault
	s.eventually(readyTimeout, "the first cause is "+string(code), func() error {
		status, err := s.status(s.master)
		faults = status.Faults()
		// While the site is still updating after a reboot, a fault is only pending, and has no remedy yet.
		hasRemedy := len(faults) > 0 && faults[0].Code == code && len(faults[0].Remedy.Commands) > 0
		if err == nil && !hasRemedy {
			err = fmt.Errorf("the faults are %+v", faults)
		}
		return err
	})
	s.t.Log(s.why(s.master))
	s.runRemedy(faults[0].Remedy)
}

func (s workloadSite) runRemedy(remedy condition.Remedy) {
	s.t.Helper()
	require.NotEmpty(s.t, remedy.Commands)
	for _, command := range remedy.Commands {
		if args := strings.Fields(command.Line); args[0] == "kubectl" {
			kubectlStep(args[1:]...)(s.testSite)
		} else {
			s.run(s.master, "sh", "-c", command.Line)
		}
	}
}

func TestLongRequests_FaultsAreNamedAndTheirRemediesWork(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 1)
	s.deployDeclared()
	s.run(s.master, "curl", "--fail", fmt.Sprintf("http://%s:%d/break", labVIP, declaredNodePort))
	// The alert has a delay, and the remedy could end the fault within that time.
	s.waitOutput(readyTimeout, "The site is degraded", s.master, "muster", "logs", "events")
	s.followRemedy(condition.PodsFailRequests)
	s.waitFailedChecks(s.master)
	require.Equal(t, 1, strings.Count(s.run(s.master, "muster", "logs", "events"), "The site is degraded"))

	s.run(s.master, "sysctl", "-w", "net.ipv4.ip_forward=0")
	s.followRemedy(condition.IPForwardingDisabled)
	s.waitFailedChecks(s.master)

	s.run(s.master, "iptables", "-w", "-t", "nat", "-F")
	s.followRemedy(condition.KubeProxyRulesMissing)
	s.waitFailedChecks(s.master)

	kubectlStep("set", "selector", "service/web", "app=other")(s.testSite)
	s.followRemedy(condition.ServiceWithoutPods)
}

// These faults take minutes to inject and to lift, so this only shows that their commands run as they are printed.
func TestLongRequests_CommandsOfOtherRemediesRun(t *testing.T) {
	t.Parallel()
	s := startWorkloadSite(t, 1)
	for _, code := range []condition.Code{
		condition.PodAdmissionFailed, condition.ServiceUnreachable, condition.ServiceFailing, condition.ClientsDropped,
		condition.ClusterDNSUnresponsive, condition.PodNetworkUnreachable,
	} {
		s.runRemedy(code.New("client", labVIP, "unit", "k3s").Report(nil).Remedy)
	}
}
