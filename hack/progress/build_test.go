package main

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestBuildProgress_EstimatesFromRecentRate(t *testing.T) {
	b, now := newBuild(), time.Unix(0, 0)
	require.True(t, b.parseLine("go: downloading example.com/a v1.0.0", now))
	require.Equal(t, "downloading modules, 1 so far", b.status(now))
	for i := range 200 {
		require.True(t, b.parseLine(fmt.Sprintf("+ p%d", i), now))
	}
	require.Equal(t, "finding packages to compile, 200 so far", b.status(now))
	compile := func(from, to int, each time.Duration) {
		for i := from; i < to; i++ {
			require.True(t, b.parseLine(fmt.Sprintf("p%d", i), now))
			for range each / time.Second {
				now = now.Add(time.Second)
				b.status(now)
			}
		}
	}
	compile(0, 5, 2*time.Second)
	require.Equal(t, "compiling package 5 of 200", b.status(now), "ten seconds say nothing")
	compile(5, 80, 2*time.Second)
	require.Equal(t, "compiling package 80 of 200, about 4 minutes left", b.status(now))
	compile(80, 100, 6*time.Second)
	require.Equal(t, "compiling package 100 of 200, about 10 minutes left", b.status(now), "the machine got slower")
	for range 3 {
		now = now.Add(time.Minute)
		b.status(now)
	}
	require.Equal(t, "compiling package 100 of 200", b.status(now), "nothing has begun for minutes")
	compile(100, 199, time.Second)
	require.Equal(t, "compiling package 199 of 200, less than a minute left", b.status(now))
	compile(199, 200, time.Second)
	require.Equal(t, "200 packages compiled, linking", b.status(now))
}

func TestBuildProgress_CountsEachPackageVersionOnce(t *testing.T) {
	b, now := newBuild(), time.Unix(0, 0)
	for _, dir := range []string{"v1", "v1", "v2"} {
		require.True(t, b.parseLine("+ example.com/a /mod/a@"+dir, now))
	}
	require.True(t, b.parseLine("+ example.com/b /mod/b@v1", now))
	require.True(t, b.parseLine("example.com/a", now))
	require.Equal(t, "compiling package 1 of 3", b.status(now))
	require.True(t, b.parseLine("example.com/a", now))
	require.True(t, b.parseLine("example.com/a", now), "with other flags")
	require.Equal(t, "compiling package 2 of 3", b.status(now))
}

func TestBuildProgress_PassesOtherLinesThrough(t *testing.T) {
	b, now := newBuild(), time.Unix(0, 0)
	b.parseLine("+ example.com/a /mod/a@v1", now)
	require.True(t, b.parseLine("example.com/b", now), "compiled, though it was not listed")
	for _, line := range []string{"# example.com/a", "a.go:1:2: undefined: x", ""} {
		require.False(t, b.parseLine(line, now), line)
	}
}
