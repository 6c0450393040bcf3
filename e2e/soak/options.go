package soak

import (
	"errors"
	"flag"
	"fmt"
	"io"
	"path/filepath"
	"time"
)

const (
	maxMasters  = 3
	maxMachines = 8
)

// options are the flags of a run.
type options struct {
	size        int
	usesKubectl bool
	seed        uint64
	duration    time.Duration
	count       int
	named       string
	minHold     time.Duration
	quietPeriod time.Duration

	muster, k3s, helm, addons string
}

func parseOptions(args []string, out io.Writer) (o options, err error) {
	flags := flag.NewFlagSet("soak", flag.ContinueOnError)
	flags.SetOutput(out)
	flags.IntVar(&o.size, "machines", maxMasters, "number of machines; two have a witness, and those beyond three are workers")
	flags.BoolVar(&o.usesKubectl, "kubectl", false, "deploy a small application with kubectl, instead of the shop's bundle")
	flags.Uint64Var(&o.seed, "seed", 1, "random seed for the faults, their targets and their timing")
	flags.DurationVar(&o.duration, "d", 10*time.Minute, "how long to inject faults")
	flags.IntVar(&o.count, "n", 0, "how many faults to inject, instead of -d")
	flags.StringVar(&o.named, "faults", "", "`KIND[=TARGET],...` to inject in turn; part of a target's name is enough (default: random)")
	flags.DurationVar(&o.minHold, "hold", 0, "hold each fault at least this long, even if Muster reports it")
	flags.DurationVar(&o.quietPeriod, "quiet", 45*time.Second, "idle time before each measurement for leaks, so that pending work finishes")
	flags.StringVar(&o.muster, "muster", "bin/muster", "path of the muster binary")
	flags.StringVar(&o.k3s, "k3s", "", "path of the k3s binary (required)")
	flags.StringVar(&o.helm, "helm", "", "path of the helm binary (required without -kubectl)")
	flags.StringVar(&o.addons, "addons", "", "output of e2e/addons/build (required with the fake K3s, without -kubectl)")
	if err := flags.Parse(args); err != nil {
		return o, err
	}
	if o.size < 1 || o.size > maxMachines {
		return o, fmt.Errorf("-machines must be between 1 and %d", maxMachines)
	}
	if o.k3s == "" || (o.helm == "" && !o.usesKubectl) {
		return o, errors.New("-k3s and -helm are required; `make soak` sets them")
	}
	for _, path := range []*string{&o.muster, &o.helm} { // the laptop has another working directory
		if *path == "" {
			continue
		}
		if *path, err = filepath.Abs(*path); err != nil {
			return o, err
		}
	}
	return o, nil
}

func (o options) masters() int { return min(o.size, maxMasters) }

// progress returns the completed share of the run.
func (o options) progress(faults int, elapsed time.Duration) float64 {
	if o.count > 0 {
		return float64(faults) / float64(o.count)
	}
	return float64(elapsed) / float64(o.duration)
}
