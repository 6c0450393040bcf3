version: "2"
linters:
  default: standard # errcheck, govet, ineffassign, staticcheck, unused
  enable: [copyloopvar, durationcheck, errorlint, nolintlint, unconvert, usestdlibvars, wastedassign]
  settings:
    staticcheck:
      # The defaults, less two suggestions: De Morgan's law, and omitting an embedded field from a selector.
      checks: [all, -ST1000, -ST1003, -ST1016, -ST1020, -ST1021, -ST1022, -QF1001, -QF1008]
  exclusions:
    presets: [std-error-handling]
formatters:
  enable: [gofumpt]
issues:
  max-issues-per-linter: 0
  max-same-issues: 0
