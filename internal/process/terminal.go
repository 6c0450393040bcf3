package process

import (
	"os"
	"runtime"
)

// OpenTerminal opens the input of the controlling terminal, whatever standard input is.
func OpenTerminal() (*os.File, error) {
	if runtime.GOOS == "windows" {
		return os.OpenFile("CONIN$", os.O_RDWR, 0) // changing the console's mode needs write access
	}
	return os.Open("/dev/tty")
}
