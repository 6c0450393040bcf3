package imagesource

import (
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	kstatus "github.com/fluxcd/cli-utils/pkg/kstatus/status"
	"github.com/stretchr/testify/require"
	lua "github.com/yuin/gopher-lua"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/roles/rollout"
)

// fluxHealth returns the status that Flux's kstatus library computes for a Site. argoHealth does the same with the Argo
// CD Lua script in docs/guides/rollouts.md.
func fluxHealth(t *testing.T, site map[string]any) string {
	result, err := kstatus.Compute(&unstructured.Unstructured{Object: site})
	require.NoError(t, err)
	return string(result.Status)
}

func argoHealth(t *testing.T, site map[string]any) string {
	page, err := os.ReadFile("../../../docs/guides/rollouts.md")
	require.NoError(t, err)
	_, script, found := strings.Cut(string(page), "muster-edge.github.io_Site: |\n")
	require.True(t, found)
	script, _, found = strings.Cut(script, "```")
	require.True(t, found)
	state := lua.NewState()
	defer state.Close()
	state.SetGlobal("obj", toLua(state, site))
	require.NoError(t, state.DoString(script))
	health := state.CheckTable(-1)
	require.NotEmpty(t, health.RawGetString("message").String())
	return health.RawGetString("status").String()
}

// toLua converts an object as Argo CD does for a script: into tables, strings and numbers.
func toLua(state *lua.LState, value any) lua.LValue {
	switch v := value.(type) {
	case map[string]any:
		table := state.NewTable()
		for key, item := range v {
			table.RawSetString(key, toLua(state, item))
		}
		return table
	case []any:
		table := state.NewTable()
		for _, item := range v {
			table.Append(toLua(state, item))
		}
		return table
	case string:
		return lua.LString(v)
	case int64:
		return lua.LNumber(v)
	case bool:
		return lua.LBool(v)
	}
	return lua.LNil
}

func TestSiteResource_StatusWorksWithFluxAndArgoCD(t *testing.T) {
	v7, v8 := rollout.Image{Digest: "sha256:7", Version: "v7"}, rollout.Image{Digest: "sha256:8", Version: "v8"}
	kiosk := &rollout.Machine{ID: "kiosk", Name: "kiosk", Master: true, Alive: true, Running: v7}
	o := siteObject{}
	o.Metadata.UID, o.Metadata.Generation, o.Spec.Image = "u1", 2, "v8"
	site := func(change func(*rollout.Input)) rollout.Input {
		s := rollout.Input{Machines: []*rollout.Machine{kiosk}, Now: time.Now()}
		s.State.Target = v8
		s.State.History = []rollout.HistoryEntry{{Image: v8, Origin: rollout.OriginSiteResource}}
		change(&s)
		return s
	}
	for _, c := range []struct {
		name       string
		is         rollout.Input
		taken      revision
		problem    condition.Condition
		flux, argo string
	}{
		{name: "not seen yet", flux: "InProgress", argo: "Progressing"},
		{name: "asked for", is: site(func(*rollout.Input) {}), flux: "InProgress", argo: "Progressing"},
		{
			name: "no registry", is: site(func(*rollout.Input) {}), problem: condition.ReleaseStartFailed.New("error", "the registry does not answer"),
			flux: "InProgress", argo: "Progressing",
		},
		{name: "on its way", is: site(func(*rollout.Input) {}), taken: o.revision(), flux: "InProgress", argo: "Progressing"},
		{
			name: "paused", taken: o.revision(), flux: "InProgress", argo: "Suspended",
			is: site(func(s *rollout.Input) {
				s.State.Holds = map[string]rollout.HoldInfo{"": {Reason: condition.PausedByUser.New("reason", "Sunday").List()}}
			}),
		},
		{
			name: "halted", taken: o.revision(), flux: "Failed", argo: "Degraded",
			is: site(func(s *rollout.Input) {
				s.State.HaltReason = condition.UpgradeStuck.New("node", "kiosk", "image", "v8").List()
			}),
		},
		{
			name: "restored", taken: revision{uid: "u1", generation: 3}, is: site(func(*rollout.Input) {}),
			flux: "Failed", argo: "Degraded",
		},
		{
			name: "there", taken: o.revision(), flux: "Current", argo: "Healthy",
			is: site(func(s *rollout.Input) {
				there := *kiosk
				there.Running = v8
				s.Machines, s.State.Staged = []*rollout.Machine{&there}, true
			}),
		},
	} {
		t.Run(c.name, func(t *testing.T) {
			var text []byte
			if c.name == "not seen yet" { // the API server fills in the CRD's default
				var d struct {
					Spec struct {
						Versions []struct {
							Schema struct {
								Schema struct {
									Properties struct {
										Status struct{ Default json.RawMessage }
									}
								} `json:"openAPIV3Schema"`
							}
						}
					}
				}
				require.NoError(t, json.Unmarshal(siteCRD, &d))
				text = []byte(`{"metadata":{"generation":2},"status":` +
					string(d.Spec.Versions[0].Schema.Schema.Properties.Status.Default) + `}`)
			} else {
				msg := o
				msg.Status = o.buildStatus(c.is, c.taken, c.problem)
				var err error
				text, err = json.Marshal(msg)
				require.NoError(t, err)
			}
			var seen unstructured.Unstructured
			require.NoError(t, seen.UnmarshalJSON([]byte(`{"apiVersion":"`+apiGroup+`/v1alpha1","kind":"Site",`+string(text[1:]))))
			require.Equal(t, c.flux, fluxHealth(t, seen.Object))
			require.Equal(t, c.argo, argoHealth(t, seen.Object))
		})
	}
}
