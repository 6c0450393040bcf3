package rollout

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"text/tabwriter"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/muster-edge/muster/api/condition"
	"github.com/muster-edge/muster/k3s/skew"
)

var update = flag.Bool("update", false, "rewrite the golden transcripts")

// TestPlanner_MatchesGoldenTranscripts replays the golden transcripts in testdata/*.txt. Each follows one site, as commands with their
// output after "----". They double as documentation; testdata/README.md lists the commands. To regenerate them:
//
//	go test ./roles/rollout -run TestPlanner_MatchesGoldenTranscripts -update
func TestPlanner_MatchesGoldenTranscripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			recorded, err := os.ReadFile(file)
			require.NoError(t, err)
			replayed := replay(t, string(recorded))
			if *update {
				require.NoError(t, os.WriteFile(file, []byte(replayed), 0o644))
				return
			}
			require.Equal(t, string(recorded), replayed)
		})
	}
}

// replay runs the commands of a transcript and returns it with their current output. Recorded output extends from a
// "----" line to the next empty line.
func replay(t *testing.T, transcript string) string {
	var out strings.Builder
	s := &script{images: map[string]Image{}}
	inOutput := false
	for line := range strings.Lines(transcript) {
		line = strings.TrimSuffix(line, "\n")
		switch {
		case line == "----":
			inOutput = true
			out.WriteString("----\n" + s.out.String())
			s.out.Reset()
		case line == "":
			inOutput = false
			out.WriteString("\n")
		case inOutput:
		case strings.HasPrefix(line, "#"):
			out.WriteString(line + "\n")
		default:
			out.WriteString(line + "\n")
			require.NoError(t, s.run(strings.Fields(line)), "command %q", line)
		}
	}
	require.Zero(t, s.out.Len(), "the last command has no ----")
	return out.String()
}

// script drives a simulation with user commands.
type script struct {
	*simulation
	images map[string]Image
	out    bytes.Buffer
}

func (s *script) run(words []string) error {
	var names []string
	options := map[string]string{}
	for _, word := range words[1:] {
		if key, value, isOption := strings.Cut(word, "="); isOption {
			options[key] = value
		} else {
			names = append(names, word)
		}
	}
	number := func(key string) int { n, _ := strconv.Atoi(options[key]); return n }
	k3s := cmp.Or(skew.Parse(options["k3s"]), skew.Parse("v1."+options["k3s"]+".20+k3s1")) // late enough for any step of etcd
	one := ""
	if len(names) > 0 {
		one = names[0]
	}
	switch words[0] {
	case "image":
		image := Image{Digest: "sha256:" + one, Version: one, K3s: k3s}
		s.images[one] = image.withPlatforms(strings.FieldsFunc(options["for"], func(r rune) bool { return r == ',' }))
	case "bundle":
		bundle := s.images[options["os"]].withApplication(one)
		bundle.Application.NoRollback = options["rollback"] == "false"
		bundle.Application.Platforms = strings.Fields(options["for"])
		s.images[one] = bundle
	case "crash":
		s.badApplications[one] = true
	case "site":
		s.simulation = newSimulation(number("masters"), number("workers"), s.images[options["runs"]])
		s.onCommit = func(d Decision) { s.log(d.Describe(s.Name)) }
	case "machine":
		node := s.node(one)
		if model, has := options["model"]; has {
			node.Model = model
		}
		if platform, has := options["arch"]; has {
			node.Platform = platform
		}
		if runs, has := options["runs"]; has {
			node.Running, _ = s.images[runs].ForPlatform(node.Platform)
		}
		if !k3s.IsZero() {
			node.Running = Image{K3s: k3s}
		}
		node.silent = options["configuration"] == "ignored"
		node.full = options["disk"] == "full"
		node.stuck = options["pods"] == "stay"
		node.unhealthy = options["network"] == "dead"
	case "bad":
		image, _ := s.images[one].ForPlatform(options["for"])
		s.bad[image.Digest] = strings.Split(options["on"], ",")
	case "unfit":
		s.incompatible[s.images[one].Digest] = strings.Split(options["on"], ",")
	case "configuration":
		s.Configuration, s.ConfigurationCanary = one, options["first"]
		for _, node := range s.nodes {
			node.appliesLive = slices.Contains(strings.Split(options["live"], ","), node.ID)
		}
		_, s.badConfigs[one] = options["bad"]
	case "registry":
		s.registry = one == "up"
	case "start":
		return s.start(s.images[one], options)
	case "pause":
		s.commit(Hold{one, HoldInfo{Reason: byUser(strings.ReplaceAll(options["reason"], "_", " "))}})
	case "resume":
		s.commit(Resume{one})
	case "undo":
		s.commit(Withdraw{})
	case "off":
		for _, name := range names {
			node := s.node(name)
			node.off, node.Alive, node.HealthyFor, node.boots = true, false, 0, bootMinutes
		}
	case "on":
		for _, name := range names {
			node := s.node(name)
			node.off, node.heals = false, healMinutes
		}
	case "remove":
		s.remove(one)
	case "coordinator":
		s.Coordinator, s.Timers = one, StepTimers{}
	case "rollback": // manual, on the machine
		node := s.node(one)
		s.commit(Hold{one, HoldInfo{Reason: condition.ImageRolledBackManually.New("image", node.Running.Version).List()}})
		node.Running, node.Previous = node.Previous, Image{}
	case "run":
		d, err := time.ParseDuration(one)
		for range int(d / time.Minute) {
			s.tick()
		}
		return err
	case "status":
		s.status()
	default:
		return fmt.Errorf("unknown command %q", words[0])
	}
	return nil
}

func (s *script) start(image Image, options map[string]string) error {
	s.Strategy = Strategy{UndoOnFailure: options["on-failure"] == "undo"}
	share, percent := strings.CutSuffix(options["max"], "%")
	if n, _ := strconv.Atoi(share); percent {
		s.Strategy.MaxUnavailable.Percent = n
	} else {
		s.Strategy.MaxUnavailable.Count = n
	}
	s.Window = Window{}
	for key, value := range map[string]*time.Duration{
		"soak": &s.Strategy.Soak, "from": &s.Window.Start, "for": &s.Window.Length,
	} {
		if text, has := options[key]; has {
			d, err := time.ParseDuration(text)
			if err != nil {
				return err
			}
			*value = d
		}
	}
	if options["on"] == "Sunday" {
		s.Window.Days = []time.Weekday{time.Sunday}
	}
	s.commit(s.StartRelease(image))
	return nil
}

// log prints a line with the elapsed simulation time.
func (s *script) log(line string) {
	fmt.Fprintf(&s.out, "%02d:%02d  %s\n", int(s.lapsed.Hours()), int(s.lapsed.Minutes())%60, line)
}

func (s *script) status() {
	report := Status(s.Input)
	fmt.Fprintf(&s.out, "%s", report.Phase)
	if report.Conditions != nil {
		fmt.Fprintf(&s.out, ": %s", report.Conditions.Explain(s.Name).Paragraph())
	}
	fmt.Fprintln(&s.out)
	if a := s.State.Application; a.Mode != ModeNone {
		fmt.Fprintf(&s.out, "application %s: %s (good: %q, previous: %q)\n", a.Version(), a.Mode, a.Good.Version, a.Previous.Version)
	}
	table := tabwriter.NewWriter(&s.out, 0, 0, 2, ' ', 0)
	for i, p := range report.Machines {
		row := fmt.Sprintf("%s\t%s\t%s\t%s", p.ID, s.Machines[i].Running.Version, p.Step, p.Conditions.Explain(s.Name).Paragraph())
		fmt.Fprintln(table, strings.TrimRight(row, "\t"))
	}
	_ = table.Flush()
}
