# docs/release.md says why some modules are held back.
version: 2
updates:
  - package-ecosystem: gomod
    directories: ["/", "/bench/stripego", "/deploy/tools"]
    schedule:
      interval: monthly
    groups:
      raft:
        patterns: ["github.com/hashicorp/raft*"]
      others:
        patterns: ["*"]
        exclude-patterns: ["github.com/hashicorp/raft*"]
  - package-ecosystem: github-actions
    directory: "/"
    schedule:
      interval: monthly
