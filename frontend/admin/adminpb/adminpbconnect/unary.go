package adminpbconnect

import (
	"context"
	"fmt"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"
)

// The compiler copies connect's generic client and handler for every pair of message
// types, which adds 2 MiB to the program. generate.sh therefore makes the generated
// code call this file, where all unary calls share one copy. They pass on only the
// messages, and no headers or trailers.

// envelope stands for any message. Codecs and interceptors reach the message through
// its ProtoReflect method.
type envelope struct{ proto.Message }

// prepare puts an empty T into the envelope that connect is about to decode into.
func prepare[T any](_ connect.Spec, into any) error {
	e, ok := into.(*envelope)
	if !ok {
		return fmt.Errorf("cannot decode into %T", into)
	}
	e.Message = any(new(T)).(proto.Message)
	return nil
}

func wrap(message any) *envelope { return &envelope{message.(proto.Message)} }

// newUnaryHandler replaces connect.NewUnaryHandler.
func newUnaryHandler[Req, Res any](procedure string, serve func(context.Context, *connect.Request[Req]) (*connect.Response[Res], error), opts ...connect.HandlerOption) *connect.Handler {
	return connect.NewUnaryHandler(procedure, func(ctx context.Context, req *connect.Request[envelope]) (*connect.Response[envelope], error) {
		res, err := serve(ctx, connect.NewRequest(any(req.Msg.Message).(*Req)))
		if err != nil {
			return nil, err
		}
		return connect.NewResponse(wrap(res.Msg)), nil
	}, append(opts, connect.WithRequestInitializer(prepare[Req]))...)
}

// client replaces connect.Client.
type client[Req, Res any] struct {
	http  connect.HTTPClient
	url   string
	opts  connect.ClientOption
	unary *connect.Client[envelope, envelope]
}

// newClient replaces connect.NewClient.
func newClient[Req, Res any](http connect.HTTPClient, url string, opts ...connect.ClientOption) *client[Req, Res] {
	all := connect.WithClientOptions(opts...)
	return &client[Req, Res]{http, url, all, connect.NewClient[envelope, envelope](http, url, all, connect.WithResponseInitializer(prepare[Res]))}
}

// CallUnary calls a procedure without streams.
func (c *client[Req, Res]) CallUnary(ctx context.Context, req *connect.Request[Req]) (*connect.Response[Res], error) {
	res, err := c.unary.CallUnary(ctx, connect.NewRequest(wrap(req.Msg)))
	if err != nil {
		return nil, err
	}
	return connect.NewResponse(any(res.Msg.Message).(*Res)), nil
}

// streaming returns connect's own client, for a procedure with a stream. It is not a
// method, because the compiler would then copy it for every client.
func streaming[Req, Res any](c *client[Req, Res]) *connect.Client[Req, Res] {
	return connect.NewClient[Req, Res](c.http, c.url, c.opts)
}
