import { isIPv4 } from "node:net";
import { InvalidArgumentError } from "../errors.js";

const ADDRESS = /^(?:\[([\da-f:.]+)\]|([\w.-]+)):(\d{1,5})$/i;

/** Splits `host:port`. Returns undefined if the text has another form. */
export function parseAddress(address: string): { host: string; port: number } | undefined {
  const [, ipv6, host = ipv6, port] = ADDRESS.exec(address) ?? [];
  return host === undefined || Number(port) > 0xffff ? undefined : { host, port: Number(port) };
}

export function isLoopback(address: string): boolean {
  const host = parseAddress(address)?.host ?? "";
  return host === "localhost" || host === "::1" || (isIPv4(host) && host.startsWith("127."));
}

/** Returns the addresses of seeds, and whether their scheme asks for TLS: undefined if they have none. */
export function parseSeeds(seeds: readonly string[]): { addresses: string[]; isTls: boolean | undefined } {
  const urls = seeds.map((seed) => seed.trim());
  const hasHttp = urls.some((url) => url.startsWith("http://"));
  const hasHttps = urls.some((url) => url.startsWith("https://"));
  const addresses = urls.map((url) => url.replace(/^https?:\/\/|\/+$/g, ""));
  if (urls.length === 0) throw new InvalidArgumentError("no seeds; pass the public address of at least one node");
  if (hasHttp && hasHttps) throw new InvalidArgumentError("some seeds have http:// and some https://; use one scheme");
  if (!addresses.every(parseAddress)) {
    // The seed isn't shown, because it may contain a password.
    throw new InvalidArgumentError("invalid seed; use the public address of a node with its port, as in 10.0.0.1:8080");
  }
  return { addresses, isTls: hasHttp || hasHttps ? hasHttps : undefined };
}
