package planner

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/muster-edge/muster/roles"
)

// nameOfNewMember returns the name of a machine that joins a site, and the site afterwards.
func nameOfNewMember(s roles.State, m roles.Member) (string, roles.State) {
	s.Members = append(slices.Clone(s.Members), m)
	s = roles.Apply(s, Next(roles.Input{State: s, Health: alive(m.ID), Self: "a"}).Decisions...)
	return s.Names[m.ID], s
}

func TestFirstName_IsHostnameOrNumbered(t *testing.T) {
	const id = "12D3KooWQx7Kp2RtUvAbC1"
	for hostname, want := range map[string]string{
		"Box.example.com":       "box",
		"my_box 1":              "my-box-1",
		"-box-":                 "box",
		"bøx":                   "b-x",
		"w":                     "w-5",
		"":                      "muster-5",
		"muster-rtuvabc1":       "muster-5",
		"localhost.localdomain": "muster-5",
		"_":                     "muster-5",
		strings.Repeat("x", 70): strings.Repeat("x", 63),
	} {
		name, _ := nameOfNewMember(smallSite(), roles.Member{ID: id, Hostname: hostname})
		require.Equal(t, want, name, "hostname %q", hostname)
	}
}

func TestFirstName_NeverReusesNumber(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s, used := smallSite(), map[string]bool{}
		hostnames := rapid.SampledFrom([]string{"", "", "muster-7", "muster-7-2", strings.Repeat("x", 64)})
		for i, hostname := range rapid.SliceOfN(hostnames, 1, 12).Draw(t, "hostnames") {
			m := roles.Member{ID: roles.NodeID(fmt.Sprint("n", i)), Hostname: hostname, Serial: "shared", MACs: fmt.Sprintf("%02d", i)}
			var name string
			name, s = nameOfNewMember(s, m)
			require.True(t, roles.IsLabel(name), name)
			require.False(t, used[name] && name != roles.ToLabel(hostname), name)
			if used[name] = true; rapid.Bool().Draw(t, "removed") {
				s.Replacement = &roles.Replacement{Old: m.ID, Step: roles.StepRemoved, RemoveNode: true}
				s = roles.Apply(s, roles.TransferRole{Old: m.ID, RemoveNode: true})
			}
		}
	})
}
