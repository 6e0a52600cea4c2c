// This module keeps stripe-go out of the server's dependencies.
module altmail.se/altmail/bench/stripego

go 1.26.0

require (
	altmail.se/altmail v0.0.0
	github.com/stripe/stripe-go/v81 v81.4.0
	github.com/stripe/stripe-go/v86 v86.2.0
)

replace altmail.se/altmail => ../..
