package grub

import (
	"bytes"
	_ "embed"
	"fmt"
	"strings"
	"text/template"
)

//go:embed grub.cfg
var script string

// ConfigFile is where the script lies on COS_STATE, and for when that cannot be read on COS_RECOVERY.
const ConfigFile = "grub2/grub.cfg"

// MenuTimeout is for how many seconds the menu of a machine waits for a key.
const MenuTimeout = 2

// Config returns the script. The menu waits so many seconds for a key; 0 boots at once.
func Config(timeout int) []byte {
	var out bytes.Buffer
	var count []map[string]int // GRUB has no arithmetic
	for n := 1; n <= 9; n++ {
		count = append(count, map[string]int{"From": n, "To": min(n+1, 9)})
	}
	var fellBack []map[string]string
	for _, slot := range []string{SlotActive, SlotPassive} {
		for _, reason := range reasons {
			reason = slot + ":" + reason
			fellBack = append(fellBack,
				map[string]string{"Reason": reason, "Value": fmt.Sprintf("%-*s", widthFellBack, reason)})
		}
	}
	var again []map[string]string
	for _, entry := range resetSequence {
		if next, is := nextResetEntry(entry); is {
			again = append(again, map[string]string{"Entry": entry, "Next": fmt.Sprintf("%-*s", widthNextEntry, next)})
		}
	}
	t := template.Must(template.New("grub.cfg").Parse(script))
	if err := t.Execute(&out, map[string]any{
		"Timeout": timeout, "DefaultMaxTries": DefaultMaxTries, "GoodTries": GoodTries, "Count": count,
		"FellBack": fellBack, "ResetAgain": again,
		"BlankID":        strings.Repeat(" ", widthID),
		"BlankGood":      strings.Repeat(" ", widthGood),
		"BlankNextEntry": strings.Repeat(" ", widthNextEntry),
		"BlankFellBack":  strings.Repeat(" ", widthFellBack),
		"Digits":         strings.Repeat("[0-9a-f]", widthID), // GRUB's lexer would take {64} for a block
	}); err != nil {
		panic(fmt.Sprintf("grub.cfg: %v", err)) // the template is part of the program
	}
	return out.Bytes()
}

// MediumConfig returns the script of a medium to install from. It starts the machine's disk where that is finished.
func MediumConfig() []byte { return []byte(mediumScript) }

//go:embed medium.cfg
var mediumScript string

// EmbeddedConfig returns the script inside core.img and BOOTX64.EFI: it finds the file system that holds grub.cfg. A
// medium to install from has that beside the boot loader, and a disk on COS_STATE; COS_RECOVERY has one for when that
// cannot be read; the medium is looked for at the end, as some firmware does not say what it started. GRUB runs this
// script before it knows `if` and comments.
func EmbeddedConfig() []byte {
	return []byte(embeddedScript)
}

//go:embed embedded.cfg
var embeddedScript string

// Modules are those that core.img and BOOTX64.EFI are made of, besides biosdisk and efi_gop for the one and the other.
// Everything that grub.cfg needs is in the core: there is no folder of modules on the disk.
func Modules() []string { return strings.Fields(modules) }

//go:embed modules
var modules string
