package main

import (
	"strings"
	"testing"
)

func TestReadCustomers(t *testing.T) {
	const head = "address,plan,paid_until\n"
	for text, want := range map[string]string{
		"":                                  "names of the columns",
		"address;plan;paid_until\n":         "separated by commas",
		"address,plan,plan\n":               "at most once",
		"address,plan\n":                    "paid_until is missing",
		head + "a@x.se,basic\n":             "wrong number of fields",
		head + "a@x.se,b,c\nA@x.se,b,c\n":   "in line 2 too",
		"canceled," + head + "soon,a,b,c\n": "true, false or empty",
	} {
		if _, err := readCustomers(strings.NewReader(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: error %v, want %q", text, err, want)
		}
	}
	lines, err := readCustomers(strings.NewReader("\ufeffplan, address,paid_until,canceled\r\n\r\nbasic, a@x.se,2027-01-31,TRUE\r\n"))
	if err != nil || len(lines) != 1 || lines[0].number != 3 || lines[0].request.Address != "a@x.se" || !lines[0].request.Canceled {
		t.Errorf("lines %v, error %v", lines, err)
	}
}

func FuzzReadCustomers(f *testing.F) {
	f.Add("address,plan,paid_until,customer,subscription,canceled\na@x.se,basic,2027-01-31,cus_1,\"sub_1\",true\n")
	f.Fuzz(func(t *testing.T, text string) {
		lines, err := readCustomers(strings.NewReader(text))
		if err == nil && len(lines) > strings.Count(text, "\n") {
			t.Fatalf("%d customers", len(lines))
		}
	})
}
