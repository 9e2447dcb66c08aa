// Generates the API's client from the .proto files, and bundles the pages into the directory given as the argument.

import { execFileSync } from "node:child_process";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import path from "node:path";
import { fileURLToPath } from "node:url";
import { gzipSync } from "node:zlib";

import { build } from "esbuild";

const root = path.dirname(fileURLToPath(import.meta.url));

function generate() {
  const [proto, generated] = [path.join(root, "../proto"), path.join(root, "generated")];
  const files = readdirSync(proto, { recursive: true, encoding: "utf8" }).filter((name) => name.endsWith(".proto"));
  rmSync(generated, { recursive: true, force: true });
  mkdirSync(generated);
  const plugin = path.join(root, "node_modules/.bin/protoc-gen-es");
  const flags = [`--plugin=${plugin}`, `--es_out=${generated}`, "--es_opt=target=ts"];
  execFileSync(process.env.PROTOC ?? "protoc", [...flags, ...files], { cwd: proto, stdio: "inherit" });
}

/** @returns {Promise<Map<string, Uint8Array>>} The contents by relative path. */
async function bundle() {
  const { outputFiles } = await build({
    absWorkingDir: root,
    entryPoints: ["src/main.tsx", "src/icon.svg"],
    entryNames: "[name]-[hash]",
    outdir: "assets",
    loader: { ".svg": "copy" },
    target: ["chrome123", "firefox128", "safari17.5"],
    format: "esm",
    bundle: true,
    splitting: true,
    minify: true,
    write: false,
  });
  // The styles of main include those of shell.
  const used = outputFiles.filter((file) => !/shell-\w+\.css$/.test(file.path));
  const files = new Map(used.map((file) => [path.relative(root, file.path), file.contents]));
  let page = readFileSync(path.join(root, "src/index.html"), "utf8");
  for (const name of files.keys()) page = page.replaceAll(name.replace(/-\w+\./, "."), name);
  files.set("index.html", Buffer.from(page));
  for (const [name, content] of [...files]) files.set(`${name}.gz`, gzipSync(content, { level: 9 }));
  return files;
}

/**
 * Leaves unchanged files alone, because Cargo rebuilds what embeds a newer one.
 * @param {string} directory
 * @param {Map<string, Uint8Array>} files
 */
function write(directory, files) {
  const assets = path.join(directory, "assets");
  mkdirSync(assets, { recursive: true });
  for (const [name, content] of files) {
    const file = path.join(directory, name);
    if (!existsSync(file) || !readFileSync(file).equals(content)) writeFileSync(file, content);
  }
  for (const name of readdirSync(assets)) {
    if (/^(chunk|icon|main|shell)-/.test(name) && !files.has(`assets/${name}`)) rmSync(path.join(assets, name));
  }
}

const directory = process.argv[2];
if (directory === undefined) throw new Error("usage: node build.mjs DIRECTORY");
generate();
write(directory, await bundle());
