// Bundles the page into one HTML file that the server embeds. The result is committed, so that `cargo build` needs no
// Node.js. With --check, fails if the committed files are outdated.

import { createHash } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { gunzipSync, gzipSync } from "node:zlib";
import { buildSync } from "esbuild";

const PAGE = "../crates/clusterkit-server/src/page/index.html";
const GZIP_BYTES_MAX = 80_000;

function bundle(entry) {
  const options = { entryPoints: [entry], bundle: true, minify: true, write: false, format: "esm", target: "es2022" };
  return buildSync(options).outputFiles[0].text.trim();
}

function hash(text) {
  return `'sha256-${createHash("sha256").update(text).digest("base64")}'`;
}

function licences() {
  const { dependencies } = JSON.parse(readFileSync("package.json", "utf8"));
  const licence = (name) => `${name}:\n${readFileSync(`node_modules/${name}/LICENSE`, "utf8").trim()}`;
  return Object.keys(dependencies).map(licence).join("\n\n").replaceAll("\r", "");
}

const [script, style] = [bundle("src/main.tsx"), bundle("src/style.css")];
// The page connects to other nodes when its own node fails, and their addresses aren't known here.
const policy = `default-src 'none'; script-src ${hash(script)}; style-src ${hash(style)}; connect-src http: https:; img-src data:; base-uri 'none'; form-action 'none'`;
const parts = { script, style, policy, licences: licences() };
const page = readFileSync("src/index.html", "utf8").replace(/\{\{(\w+)\}\}/g, (_, name) => parts[name]);
const gzip = gzipSync(page, { level: 9 });

console.log(`the page has ${gzip.length} bytes with gzip; the limit is ${GZIP_BYTES_MAX}`);
if (gzip.length > GZIP_BYTES_MAX) {
  throw new Error("the page is too large; remove code or a dependency");
} else if (!process.argv.includes("--check")) {
  writeFileSync(PAGE, page);
  writeFileSync(`${PAGE}.gz`, gzip);
} else if (readFileSync(PAGE, "utf8") !== page || gunzipSync(readFileSync(`${PAGE}.gz`)).toString() !== page) {
  throw new Error("the embedded page is outdated; run `cargo xtask ui build`, and commit the result");
}
