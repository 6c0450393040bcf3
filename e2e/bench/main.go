// Command bench measures Muster and comparable tools in a single run and writes the tables of docs/reference/benchmarks.md.
// `make -C e2e/bench peers` runs it as root. Targets are reported, not enforced: the exit code is 0 if all
// measurements completed, 1 if not, and 2 for a usage error.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"syscall"

	"github.com/muster-edge/muster/e2e/bench/suite"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	config, err := parseFlags(ctx, os.Args[1:])
	switch {
	case errors.Is(err, flag.ErrHelp):
		return
	case err != nil:
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(2)
	}
	if err := suite.Run(ctx, config); err != nil {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}
