package grub

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
)

// EnvSize is the size of GRUB's environment block in bytes.
const EnvSize = 1024

// DefaultMaxTries is the number of boot attempts for an image on trial, unless the environment sets max_tries.
const DefaultMaxTries = 2

// GoodTries is the number of consecutive failed boots after which GRUB skips even an image that is marked good, because
// its slot may be damaged in files that GRUB does not verify. The number is high enough that power failures during boot
// rarely reach it.
const GoodTries = 9

// maxGood is the number of good images to remember: both slots and their predecessor.
const maxGood = 3

const signature = "# GRUB Environment Block\n"

// Widths of the values that control the boot. They are fixed, so that GRUB and Muster overwrite values in place and all
// of them stay in the first 512 bytes, which a disk writes atomically.
const (
	widthID        = 64
	widthGood      = maxGood*widthID + maxGood - 1
	widthTries     = 1
	widthNextEntry = len("statereset")
	widthFellBack  = len("passive:unreadable")
	widthScriptID  = 12
)

var (
	// ErrEnvUnreadable means that the environment block is missing, or that GRUB would reject it.
	ErrEnvUnreadable = errors.New("boot environment is unreadable")
	// ErrEnvFull means that the variables do not fit in the block.
	ErrEnvFull = errors.New("boot environment is full")
	// ErrEnvValue means that a value is invalid.
	ErrEnvValue = errors.New("invalid value in the boot environment")
)

// Trial counts the boot attempts of an image that is not marked good, or of a good image that has not completed a boot.
type Trial struct {
	ID    string // 64 hex digits; empty when there is none
	Tries int    // boot attempts, 0 to 9
}

// TryLimit returns the number of boot attempts after which GRUB skips the image.
func (e Env) TryLimit(id string) int {
	if slices.Contains(e.Good, id) {
		return GoodTries
	}
	return e.MaxTries
}

// Variable is a variable that this package does not interpret.
type Variable struct{ Name, Value string }

// isValid reports whether GRUB can use the variable and Encode can write it.
func (v Variable) isValid() bool {
	validName := v.Name != "" && v.Name[0] != '#' && !strings.ContainsAny(v.Name, "=\n\\\x00")
	return validName && !strings.ContainsAny(v.Value, "\n\x00")
}

// Env is the boot environment (docs/reference/os.md).
type Env struct {
	Good            []string // IDs of good images, newest first; Encode keeps the first three
	Active, Passive Trial
	MaxTries        int        // 1 to 9; 0 is DefaultMaxTries
	NextEntry       string     // active, passive, recovery or statereset: the next boot only; empty is none (see EntryStateReset)
	FellBack        string     // SLOT:REASON of the last slot that GRUB skipped, or empty
	NextScript      string     // the ScriptID of NextConfigFile, to use it for the next boot only; or empty
	ExtraCmdline    string     // appended to every kernel command line
	Other           []Variable // in block order
}

// The order of the known variables keeps the boot-critical ones in the first 512 bytes.
const (
	varGood         = "good"
	varActiveID     = "active_id"
	varActiveTries  = "active_tries"
	varPassiveID    = "passive_id"
	varPassiveTries = "passive_tries"
	varMaxTries     = "max_tries"
	varNextEntry    = "next_entry"
	varFellBack     = "fell_back"
	varNextScript   = "next_script"
	varExtra        = "extra_cmdline"
)

var knownVariables = []string{
	varGood, varActiveID, varActiveTries, varPassiveID, varPassiveTries, varMaxTries, varNextEntry, varFellBack,
	varNextScript, varExtra,
}

// DecodeEnv parses an environment block. Like GRUB, it requires only the signature, and returns ErrEnvUnreadable
// without one. A known variable with an invalid value is treated as unset, and the last duplicate wins.
func DecodeEnv(block []byte) (Env, error) {
	if !bytes.HasPrefix(block, []byte(signature)) {
		return Env{}, fmt.Errorf("%w: no GRUB signature", ErrEnvUnreadable)
	}
	env := Env{MaxTries: DefaultMaxTries}
	for _, v := range parseVariables(block[len(signature):]) {
		trimmed := strings.TrimRight(v.Value, " ")
		switch v.Name {
		case varGood:
			env.Good = slices.DeleteFunc(strings.Split(v.Value, " "), func(id string) bool { return !isValidID(id) })
		case varActiveID:
			env.Active.ID = idOrEmpty(trimmed)
		case varPassiveID:
			env.Passive.ID = idOrEmpty(trimmed)
		case varActiveTries:
			env.Active.Tries = parseDigit(v.Value)
		case varPassiveTries:
			env.Passive.Tries = parseDigit(v.Value)
		case varMaxTries:
			env.MaxTries = cmp.Or(parseDigit(v.Value), DefaultMaxTries)
		case varNextEntry:
			env.NextEntry = ""
			if entry := kairosEntry(trimmed); IsValidNextEntry(entry) {
				env.NextEntry = entry
			}
		case varFellBack:
			env.FellBack = ""
			if isValidFellBack(trimmed) {
				env.FellBack = trimmed
			}
		case varNextScript:
			env.NextScript = ""
			if isHex(trimmed, widthScriptID) {
				env.NextScript = trimmed
			}
		case varExtra:
			env.ExtraCmdline = v.Value
		default:
			i := slices.IndexFunc(env.Other, func(o Variable) bool { return o.Name == v.Name })
			if i < 0 {
				env.Other = append(env.Other, v)
			} else {
				env.Other[i].Value = v.Value
			}
		}
	}
	if len(env.Good) == 0 {
		env.Good = nil
	}
	return env, nil
}

// Encode returns the block, EnvSize bytes. It fails with ErrEnvValue or ErrEnvFull.
func (e Env) Encode() ([]byte, error) {
	if err := e.validate(); err != nil {
		return nil, err
	}
	maxTries := cmp.Or(e.MaxTries, DefaultMaxTries)
	var b strings.Builder
	b.WriteString(signature)
	put := func(name, value string, width int) {
		fmt.Fprintf(&b, "%s=%-*s\n", name, width, strings.ReplaceAll(value, `\`, `\\`))
	}
	put(varGood, strings.Join(e.Good[:min(len(e.Good), maxGood)], " "), widthGood)
	put(varActiveID, e.Active.ID, widthID)
	put(varActiveTries, fmt.Sprint(e.Active.Tries), widthTries)
	put(varPassiveID, e.Passive.ID, widthID)
	put(varPassiveTries, fmt.Sprint(e.Passive.Tries), widthTries)
	put(varMaxTries, fmt.Sprint(maxTries), widthTries)
	put(varNextEntry, e.NextEntry, widthNextEntry)
	put(varFellBack, e.FellBack, widthFellBack)
	put(varNextScript, e.NextScript, widthScriptID)
	put(varExtra, e.ExtraCmdline, 0)
	for _, v := range e.Other {
		put(v.Name, v.Value, 0)
	}
	if b.Len() > EnvSize {
		return nil, fmt.Errorf("%w: %d bytes exceed the limit of %d", ErrEnvFull, b.Len(), EnvSize)
	}
	b.WriteString(strings.Repeat("#", EnvSize-b.Len()))
	return []byte(b.String()), nil
}

func (e Env) validate() error {
	for _, id := range append([]string{e.Active.ID, e.Passive.ID}, e.Good...) {
		if id != "" && !isValidID(id) {
			return fmt.Errorf("%w: %q is not an image ID", ErrEnvValue, id)
		}
	}
	for _, n := range []int{e.Active.Tries, e.Passive.Tries, e.MaxTries} {
		if n < 0 || n > 9 {
			return fmt.Errorf("%w: %d tries, want 0 to 9", ErrEnvValue, n)
		}
	}
	if e.NextEntry != "" && !IsValidNextEntry(e.NextEntry) {
		return fmt.Errorf("%w: next_entry %q, want active, passive, recovery or statereset", ErrEnvValue, e.NextEntry)
	}
	if e.FellBack != "" && !isValidFellBack(e.FellBack) {
		return fmt.Errorf("%w: fell_back %q", ErrEnvValue, e.FellBack)
	}
	if e.NextScript != "" && !isHex(e.NextScript, widthScriptID) {
		return fmt.Errorf("%w: next_script %q", ErrEnvValue, e.NextScript)
	}
	if slices.Contains(e.Good, "") {
		return fmt.Errorf("%w: empty ID in the list of good images", ErrEnvValue)
	}
	if strings.ContainsAny(e.ExtraCmdline, "\n\x00") {
		return fmt.Errorf("%w: extra_cmdline must be a single line", ErrEnvValue)
	}
	for _, v := range e.Other {
		if slices.Contains(knownVariables, v.Name) || !v.isValid() {
			return fmt.Errorf("%w: variable %q", ErrEnvValue, v.Name)
		}
	}
	return nil
}

// parseVariables parses the data after the signature as grub_envblk_iterate does: a backslash escapes the next byte,
// and lines that begin with # are ignored.
func parseVariables(block []byte) (all []Variable) {
	for len(block) > 0 {
		line, rest := cutLine(block)
		block = rest
		name, value, ok := strings.Cut(line, "=")
		if v := (Variable{name, unescape(value)}); ok && v.isValid() {
			all = append(all, v)
		}
	}
	return all
}

// cutLine splits block at the first unescaped newline. It discards an unterminated line.
func cutLine(block []byte) (line string, rest []byte) {
	for i := 0; i < len(block); i++ {
		switch block[i] {
		case '\\':
			i++
		case '\n':
			return string(block[:i]), block[i+1:]
		}
	}
	return "", nil
}

func unescape(value string) string {
	var b strings.Builder
	for i := 0; i < len(value); i++ {
		if value[i] == '\\' && i+1 < len(value) {
			i++
		}
		b.WriteByte(value[i])
	}
	return b.String()
}

// IsValidNextEntry reports whether GRUB would honour this next_entry.
func IsValidNextEntry(entry string) bool {
	_, reset := nextResetEntry(entry)
	return reset || slices.Contains([]string{SlotActive, SlotPassive, SlotRecovery}, entry)
}

// kairosEntry translates Kairos's entry names to slot names.
func kairosEntry(entry string) string {
	switch entry {
	case "cos":
		return SlotActive
	case "fallback":
		return SlotPassive
	}
	return entry
}

func isValidFellBack(reason string) bool {
	slot, cause, _ := strings.Cut(reason, ":")
	return (slot == SlotActive || slot == SlotPassive) && slices.Contains(reasons, cause)
}

func isValidID(id string) bool { return isHex(id, widthID) }

func isHex(text string, digits int) bool {
	return len(text) == digits && strings.Trim(text, "0123456789abcdef") == ""
}

func idOrEmpty(id string) string {
	if isValidID(id) {
		return id
	}
	return ""
}

// parseDigit returns 0 for a value that is not a single digit.
func parseDigit(value string) int {
	if len(value) == 1 && value[0] >= '0' && value[0] <= '9' {
		return int(value[0] - '0')
	}
	return 0
}
