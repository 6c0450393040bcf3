// Package tiebreaker tests that a two-machine site survives the loss of either machine, under continuous writes. It runs real
// etcd, a tiebreaker member without data, and a witness. Each machine has its own network namespace.
package tiebreaker

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"syscall"
	"testing"

	"github.com/muster-edge/muster/k3s/admin"
	"github.com/muster-edge/muster/k3s/thirdmember"
	"github.com/muster-edge/muster/p2p/witness"
)

// The test binary also runs as the machines' helper processes, selected by the first argument.
const (
	cmdProxy       = "speak" // ROOT ID WITNESS CREDENTIAL
	cmdAdd         = "add"   // ROOT: adds the third member, and prints its ID
	cmdPromote     = "let"   // ROOT ID: promotes the member to a voter
	cmdRemove      = "take"  // ROOT ID: removes the member from etcd
	envInNamespace = "TWO_INSIDE"
)

func TestMain(m *testing.M) {
	switch {
	case len(os.Args) == 6 && os.Args[1] == cmdProxy:
		exit(runProxy(os.Args[2], os.Args[3], os.Args[4], os.Args[5]))
	case len(os.Args) == 3 && os.Args[1] == cmdAdd:
		id, err := (&admin.Cluster{Root: os.Args[2]}).AddMember(context.Background(), "https://"+thirdmember.Address)
		fmt.Println(strconv.FormatUint(id, 16))
		exit(err)
	case len(os.Args) == 4 && (os.Args[1] == cmdPromote || os.Args[1] == cmdRemove):
		id, err := strconv.ParseUint(os.Args[3], 16, 64)
		etcd := &admin.Cluster{Root: os.Args[2]}
		if err == nil && os.Args[1] == cmdPromote {
			err = etcd.PromoteMember(context.Background(), id)
		} else if err == nil {
			err = etcd.RemoveMember(context.Background(), id)
		}
		exit(err)
	case os.Getenv(envInNamespace) == "" && os.Geteuid() == 0:
		// Run in a new network namespace, so that all interfaces disappear when the process exits.
		cmd := exec.Command("/proc/self/exe", os.Args[1:]...)
		cmd.Env = append(os.Environ(), envInNamespace+"=yes")
		cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
		cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET, Pdeathsig: syscall.SIGKILL}
		exit(cmd.Run())
	}
	os.Exit(m.Run())
}

func exit(err error) {
	if exitErr, ok := errors.AsType[*exec.ExitError](err); ok {
		os.Exit(exitErr.ExitCode())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
	os.Exit(0)
}

func runProxy(root, member, at, credentialJSON string) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	id, err := strconv.ParseUint(member, 16, 64)
	if err != nil {
		return err
	}
	addr, err := witness.ParseSpec(at)
	if err != nil {
		return err
	}
	var credential witness.Credential
	if err := json.Unmarshal([]byte(credentialJSON), &credential); err != nil {
		return err
	}
	m := &thirdmember.Member{
		ID: id, Master: credential.Node.String(), Address: thirdmember.Address, Root: root,
		Witness: &witness.DiskGuard{Witness: witness.NewClient(addr, credential), Sync: func() error { return nil }},
		Etcd:    &admin.Cluster{Root: root},
		Log:     slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})),
	}
	return m.Run(ctx)
}
