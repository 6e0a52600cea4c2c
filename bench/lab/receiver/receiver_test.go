package receiver

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/emersion/go-smtp"

	"altmail.se/altmail/cluster/testkit"
)

func TestMessagesAndRefusals(t *testing.T) {
	messages := make(chan Message, 2)
	s := testkit.Must(Start(Config{
		OnRcpt: func(to string) error {
			if to == "gone@example.org" {
				return Refuse(550, [3]int{5, 1, 1}, "no such user")
			}
			return nil
		},
		OnMessage: func(m Message) error {
			messages <- m
			return nil
		},
	}))
	defer func() { testkit.NoError(t, s.Close()) }()
	c := testkit.Must(smtp.Dial(s.Addr))
	defer c.Close()

	err := c.SendMail("a@example.org", []string{"b@example.org", "gone@example.org"}, strings.NewReader("lost\r\n"))
	if refusal, ok := errors.AsType[*smtp.SMTPError](err); !ok || refusal.Code != 550 {
		t.Fatalf("the refusal is %v", err)
	}
	testkit.NoError(t, c.Reset())
	names := []string{"first", "other"}
	for _, name := range names {
		testkit.NoError(t, c.SendMail("a@example.org", []string{name + "@example.org"}, strings.NewReader(name+"\r\n")))
	}
	for _, name := range names {
		m := <-messages
		if m.From != "a@example.org" || !slices.Equal(m.To, []string{name + "@example.org"}) || string(m.Raw) != name+"\r\n" {
			t.Errorf("the message %s is %+v", name, m)
		}
	}
}

func TestCloseAtOnce(t *testing.T) {
	for range 100 {
		testkit.NoError(t, testkit.Must(Start(Config{})).Close())
	}
}
