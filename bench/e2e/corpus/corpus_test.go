package corpus

import (
	"reflect"
	"testing"
	"testing/fstest"

	"altmail.se/altmail/cluster/testkit"
)

func TestReadMessages(t *testing.T) {
	got, err := readMessages(fstest.MapFS{
		"spam-1/1.txt":     {Data: []byte("From a@example.org  Thu Aug 22 13:17:22 2002\nSubject: a\n\nFrom here\r\n")},
		"spam-1/1.json":    {Data: []byte("{}")},
		"easy-ham-1/2.txt": {Data: []byte("From: b@example.org\n\nb\n")},
	})
	testkit.NoError(t, err)
	want := []Message{
		{Name: "easy-ham-1/2.txt", Raw: []byte("From: b@example.org\r\n\r\nb\r\n")},
		{Name: "spam-1/1.txt", Spam: true, Raw: []byte("Subject: a\r\n\r\nFrom here\r\n")},
	}
	if !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
