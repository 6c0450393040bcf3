package site

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"
)

// registerNames are the registers of a history. Each is empty at first, and no value is written twice.
var registerNames = []string{"r0", "r1", "r2", "r3"}

// registerOp is a write of a value, or a read that returned it.
type registerOp struct {
	node, register, value string
	isWrite               bool
	// end is zero if the outcome is unknown. Such a write may take effect at any later time, or never.
	start, end time.Time
}

func (op registerOp) String() string {
	const layout = "15:04:05.000"
	verb, end := "reads", "unknown"
	if op.isWrite {
		verb = "writes"
	}
	if !op.end.IsZero() {
		end = op.end.Format(layout)
	}
	return fmt.Sprintf("%s to %s: %s %s %s=%q", op.start.Format(layout), end, op.node, verb, op.register, op.value)
}

// errRefused marks a write that a node has refused or never received. It is only counted separately: a retry within the
// node may be refused after the first attempt has taken effect.
var errRefused = errors.New("refused")

// history records what the clients of one store have seen. It is safe for concurrent use.
type history struct {
	mu     sync.Mutex
	ops    []registerOp
	values int
	counts historyCounts
}

type historyCounts struct{ acknowledged, unknown, refused, reads int }

// write records a write that send performs. The register changes only after an acknowledgement, so the clients read the
// last write before an outage before they overwrite it.
func (h *history) write(node string, send func(register, value string) error) error {
	h.mu.Lock()
	h.values++
	op := registerOp{node: node, isWrite: true, start: time.Now()}
	op.register = registerNames[h.counts.acknowledged%len(registerNames)]
	op.value = fmt.Sprintf("10.%d.%d.%d", byte(h.values>>16), byte(h.values>>8), byte(h.values)) // fits a DNS record
	h.mu.Unlock()

	err := send(op.register, op.value)

	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case errors.Is(err, errRefused):
		h.counts.refused++
	case err != nil:
		h.counts.unknown++
	default:
		h.counts.acknowledged++
		op.end = time.Now()
	}
	h.ops = append(h.ops, op)
	return err
}

// recordRead records that the registers had these values at some time between start and now.
func (h *history) recordRead(node string, start time.Time, values map[string]string) {
	end := time.Now()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.counts.reads++
	for _, register := range registerNames {
		h.ops = append(h.ops, registerOp{node: node, register: register, value: values[register], start: start, end: end})
	}
}

func (h *history) count() historyCounts {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.counts
}

var registerModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, _ any) (bool, any) {
		op := input.(registerOp)
		return op.isWrite || op.value == state, op.value
	},
}

var errNotLinearizable = errors.New("the history is not linearizable")

// checkLinearizable checks each register by itself, which suffices (Herlihy and Wing, 1990, theorem 1).
func checkLinearizable(ops []registerOp) error {
	wasRead := map[string]bool{}
	for _, op := range ops {
		if !op.isWrite {
			wasRead[op.value] = true
		}
	}
	byRegister := map[string][]porcupine.Operation{}
	for _, op := range ops {
		end := int64(math.MaxInt64)
		if !op.end.IsZero() {
			end = int64(op.end.Sub(ops[0].start)) // by the monotonic clock
		} else if !wasRead[op.value] {
			continue // it can be ordered last, and would only double the search
		}
		byRegister[op.register] = append(byRegister[op.register],
			porcupine.Operation{Input: op, Call: int64(op.start.Sub(ops[0].start)), Return: end})
	}
	var errs error
	for _, register := range slices.Sorted(maps.Keys(byRegister)) {
		switch result, info := porcupine.CheckOperationsVerbose(registerModel, byRegister[register], shortTimeout); result {
		case porcupine.Illegal:
			errs = errors.Join(errs, fmt.Errorf("%w:\n%s", errNotLinearizable, describeViolation(byRegister[register], info)))
		case porcupine.Unknown:
			errs = errors.Join(errs, fmt.Errorf("the check of %s did not end within %s", register, shortTimeout))
		case porcupine.Ok:
		}
	}
	return errs
}

// describeViolation lists the end of the longest valid order, and the first operations that it lacks.
func describeViolation(ops []porcupine.Operation, info porcupine.LinearizationInfo) string {
	const shown = 8
	var longest []porcupine.Operation
	for _, order := range info.PartialLinearizationsOperations()[0] {
		if len(order) > len(longest) {
			longest = order
		}
	}
	var out strings.Builder
	isOrdered := map[any]bool{}
	for i, op := range longest {
		isOrdered[op.Input] = true
		if i >= len(longest)-shown {
			fmt.Fprintln(&out, "  ordered:", op.Input)
		}
	}
	rest := slices.DeleteFunc(slices.Clone(ops), func(op porcupine.Operation) bool { return isOrdered[op.Input] })
	slices.SortFunc(rest, func(a, b porcupine.Operation) int { return cmp.Compare(a.Return, b.Return) })
	for _, op := range rest[:min(shown, len(rest))] {
		fmt.Fprintln(&out, "  not ordered:", op.Input)
	}
	return out.String()
}

func TestHistory_RejectsForksAndLostWrites(t *testing.T) {
	t.Parallel()
	at := func(second int) time.Time { return time.Unix(int64(second), 0) }
	read := func(node, register, value string, second int) registerOp {
		return registerOp{node: node, register: register, value: value, start: at(second), end: at(second + 1)}
	}
	write := func(node, register, value string, second int) registerOp {
		op := read(node, register, value, second)
		op.isWrite = true
		return op
	}
	unknown := registerOp{node: "n2", register: "r0", value: "b", isWrite: true, start: at(3)}
	first := write("n1", "r0", "a", 1)
	for name, c := range map[string]struct {
		ops  []registerOp
		want error
	}{
		"each side of a fork misses the other's write": {
			[]registerOp{first, write("n2", "r1", "b", 3), read("n2", "r0", "", 3), read("n1", "r1", "", 5)}, errNotLinearizable,
		},
		"the nodes end with different values": {
			[]registerOp{first, write("n2", "r0", "b", 1), read("n1", "r0", "a", 5), read("n2", "r0", "b", 5)}, errNotLinearizable,
		},
		"an acknowledged write is lost": {
			[]registerOp{first, write("n1", "r0", "b", 3), read("n2", "r0", "a", 5)}, errNotLinearizable,
		},
		"a write with an unknown outcome is read, and then lost": {
			[]registerOp{first, unknown, read("n2", "r0", "b", 5), read("n1", "r0", "a", 7)}, errNotLinearizable,
		},
		"a write with an unknown outcome takes effect late": {
			[]registerOp{first, unknown, read("n1", "r0", "a", 5), read("n1", "r0", "b", 7)}, nil,
		},
		"a write with an unknown outcome has no effect": {[]registerOp{first, unknown, read("n1", "r0", "a", 5)}, nil},
	} {
		require.ErrorIs(t, checkLinearizable(c.ops), c.want, name)
	}
}
