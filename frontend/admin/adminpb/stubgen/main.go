// Command stubgen is the protoc plug-in that writes the client and the handler of the admin API.
//
// It replaces protoc-gen-connect-go, and writes the same Go API as that does with its option
// "simple". The file unary.go of package adminpbconnect gives the reason.
package main

import (
	_ "embed"
	"errors"
	"fmt"
	"text/template"

	"google.golang.org/protobuf/compiler/protogen"
	"google.golang.org/protobuf/types/pluginpb"
)

//go:embed stubs.tmpl
var stubs string

func main() { protogen.Options{}.Run(writeStubs) }

func writeStubs(plugin *protogen.Plugin) error {
	plugin.SupportedFeatures = uint64(pluginpb.CodeGeneratorResponse_FEATURE_PROTO3_OPTIONAL)
	file := plugin.FilesByPath["admin.proto"]
	if file == nil || len(file.Services) != 1 {
		return errors.New("expected admin.proto with one service")
	}
	service := file.Services[0]
	for _, m := range service.Methods {
		if m.Desc.IsStreamingClient() && m.Desc.IsStreamingServer() {
			return fmt.Errorf("%s streams in both directions, which HTTP/1.1 cannot carry", m.GoName)
		}
	}
	funcs := template.FuncMap{
		"request":  func(m *protogen.Method) string { return "adminpb." + m.Input.GoIdent.GoName },
		"response": func(m *protogen.Method) string { return "adminpb." + m.Output.GoIdent.GoName },
	}
	t, err := template.New("stubs").Funcs(funcs).Parse(stubs)
	if err != nil {
		return err
	}
	out := plugin.NewGeneratedFile("adminpbconnect/admin.connect.go", file.GoImportPath+"/adminpbconnect")
	return t.Execute(out, service)
}
