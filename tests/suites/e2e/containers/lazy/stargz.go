// Makes and mounts an eStargz layer with the stargz snapshotter's library. Debian's package lacks its daemon.
//
//	stargz convert TAR LAYER                         prints the digest of the table of contents
//	stargz mount CONFIG IMAGE DIGEST TOC_DIGEST DIR  runs until it is killed
package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log"
	"os"

	"github.com/containerd/stargz-snapshotter/estargz"
	"github.com/containerd/stargz-snapshotter/fs"
	"github.com/containerd/stargz-snapshotter/fs/config"
	"github.com/containerd/stargz-snapshotter/fs/source"
	"github.com/containerd/stargz-snapshotter/service/keychain/dockerconfig"
	"github.com/containerd/stargz-snapshotter/service/resolver"
	"github.com/pelletier/go-toml/v2"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

func convert(from, to string) {
	tar := bytes.NewReader(must(os.ReadFile(from)))
	layer := must(estargz.Build(io.NewSectionReader(tar, 0, tar.Size()), estargz.WithCompressionLevel(0)))
	check(os.WriteFile(to, must(io.ReadAll(layer)), 0o644))
	fmt.Println(layer.TOCDigest())
}

func mount(file, image, digest, toc, dir string) {
	var settings struct {
		config.Config
		Resolver resolver.Config
	}
	check(toml.Unmarshal(must(os.ReadFile(file)), &settings))
	ctx := context.Background()
	hosts := resolver.RegistryHostsFromConfig(settings.Resolver, dockerconfig.NewDockerconfigKeychain(ctx))
	layers := must(fs.NewFilesystem(dir+".cache", settings.Config, fs.WithGetSources(source.FromDefaultLabels(hosts))))
	check(layers.Mount(ctx, dir, map[string]string{
		"containerd.io/snapshot/remote/stargz.reference": image,
		"containerd.io/snapshot/remote/stargz.digest":    digest,
		estargz.TOCJSONDigestAnnotation:                  toc,
	}))
	select {}
}

func main() {
	if args := os.Args[2:]; os.Args[1] == "convert" {
		convert(args[0], args[1])
	} else {
		mount(args[0], args[1], args[2], args[3], args[4])
	}
}
