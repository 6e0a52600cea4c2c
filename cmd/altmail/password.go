package main

import (
	"bytes"
	"fmt"
	"io"
	"os"

	"golang.org/x/term"

	"altmail.se/altmail/cmd/altmail/exit"
)

// readPassword takes a password from a file, from "-" (standard input), or
// from the terminal, never from a flag's value or the environment.
func readPassword(e *env, file string) ([]byte, error) {
	if file != "" {
		r := e.stdin
		if file != "-" {
			f, err := os.Open(file)
			if err != nil {
				return nil, exit.With(exit.Data, err)
			}
			defer f.Close()
			r = f
		}
		line, err := readFirstLine(r)
		if err != nil {
			return nil, err
		}
		return checkPassword(line)
	}
	one, err := askSecret(e, "Password: ")
	if err != nil {
		return nil, err
	}
	two, err := askSecret(e, "Again: ")
	if err != nil {
		return nil, err
	}
	if !bytes.Equal(one, two) {
		return nil, exit.Errorf(exit.Data, "the two passwords differ")
	}
	return checkPassword(one)
}

// readSecret reads an existing password or code, for this or another server. It asks
// once, accepts any length, and refuses a file that others can read.
func readSecret(e *env, file, prompt string) ([]byte, error) {
	if file == "" {
		return askSecret(e, prompt)
	}
	r := e.stdin
	if file != "-" {
		f, err := openSecret(file)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		r = f
	}
	line, err := readFirstLine(r)
	if err != nil {
		return nil, err
	}
	if len(line) == 0 {
		return nil, exit.Errorf(exit.Data, "the password is empty")
	}
	return line, nil
}

// askSecret reads a line from the terminal without showing it.
func askSecret(e *env, prompt string) ([]byte, error) {
	f, ok := e.stdin.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return nil, exit.Errorf(exit.Usage,
			"no terminal to ask for the password on: use --password-file (- is standard input)")
	}
	fmt.Fprint(e.stderr, prompt)
	line, err := term.ReadPassword(int(f.Fd()))
	fmt.Fprintln(e.stderr)
	return line, err
}

// readFirstLine reads the first line of a small file.
func readFirstLine(r io.Reader) ([]byte, error) {
	b, err := io.ReadAll(io.LimitReader(r, 4096))
	if err != nil {
		return nil, err
	}
	line, _, _ := bytes.Cut(b, []byte("\n"))
	return bytes.TrimSuffix(line, []byte("\r")), nil
}

func checkPassword(p []byte) ([]byte, error) {
	if len(p) < 8 || len(p) > 1024 {
		return nil, exit.Errorf(exit.Data, "a password has 8 to 1024 bytes")
	}
	return p, nil
}

// readPassphrase asks for the keyring's passphrase on the terminal, or takes
// the first line of standard input.
func readPassphrase(e *env) ([]byte, error) {
	if f, ok := e.stdin.(*os.File); ok && term.IsTerminal(int(f.Fd())) {
		fmt.Fprint(e.stderr, "Passphrase of the keyring: ")
		b, err := term.ReadPassword(int(f.Fd()))
		fmt.Fprintln(e.stderr)
		return b, err
	}
	return readPassword(e, "-")
}

// readConfirmation reads a line from standard input and reports whether it is the expected word.
func readConfirmation(e *env, expected string) bool {
	var typed string
	if _, err := fmt.Fscanln(e.stdin, &typed); err != nil {
		return false
	}
	return typed == expected
}
