// Requests to the node that the page uses at the moment.

const TOKEN_KEY = "clusterkit-token";
/** Longer than the 5 s for which a node holds a request during a failover. */
const TIMEOUT_MS = 10_000;

/** The URL of the node. It is the page's own origin until that node fails. */
export const connection = { base: location.origin };

/** A node has refused a request, or has not responded: then `status` is 0. */
export class ApiError extends Error {
  constructor(
    readonly status: number,
    readonly code: string,
    detail: string,
  ) {
    super(detail);
  }
}

export function hasToken(): boolean {
  return sessionStorage.getItem(TOKEN_KEY) !== null;
}

/** Keeps the token until the tab is closed. `null` forgets it. */
export function setToken(token: string | null) {
  if (token === null) sessionStorage.removeItem(TOKEN_KEY);
  else sessionStorage.setItem(TOKEN_KEY, token);
}

/** Returns the URL in the form in which nodes advertise it. */
export function canonical(base: string): string {
  return new URL(base).origin.replace("//localhost:", "//127.0.0.1:");
}

/** Returns true if nobody on the network can read a request to `base`. */
export function isPrivate(base: string): boolean {
  const { protocol, hostname } = new URL(base);
  return protocol === "https:" || /^(127(\.\d+){3}|\[::1\]|(.+\.)?localhost)$/.test(hostname);
}

interface RequestOptions {
  /** Default: the node of `connection`. */
  base?: string;
  method?: string;
  json?: unknown;
  bytes?: string;
  signal?: AbortSignal;
  /** True if the request changes nothing. Default: true for GET and for dry runs. */
  isRead?: boolean;
}

/** Sends a request, and returns a successful response. Throws an `ApiError`. */
export async function send(path: string, { base = connection.base, method, json, bytes, signal, isRead }: RequestOptions = {}): Promise<Response> {
  const headers: Record<string, string> = {};
  const token = sessionStorage.getItem(TOKEN_KEY);
  if (token !== null && isPrivate(base)) headers["authorization"] = `Bearer ${token}`;
  const body = json === undefined ? bytes : JSON.stringify(json);
  if (body !== undefined) headers["content-type"] = json === undefined ? "application/octet-stream" : "application/json";
  method ??= body === undefined ? "GET" : "POST";
  signal ??= AbortSignal.timeout(TIMEOUT_MS);
  isRead ??= method === "GET" || path.endsWith("?dry_run=true");
  const advice = isRead ? "" : "; a change may have taken effect, so check before you repeat it";
  // The `ETag` of the topology doesn't change with the in-sync sets, so a cached response could be outdated.
  const response = await fetch(base + path, { method, headers, body, signal, cache: "no-store" }).catch(() => {
    throw new ApiError(0, "unreachable", `${new URL(base).host} did not respond${advice}`);
  });
  if (response.ok) return response;
  const problem = await response.json().catch(() => ({}));
  const reasons = problem.reasons?.length ? ` (${problem.reasons.join("; ")})` : "";
  const isUnknown = !isRead && (response.status >= 500 || response.status === 408);
  const foreign = `a proxy or another server responded with status ${response.status}${isUnknown ? advice : "; check its log"}`;
  throw new ApiError(response.status, problem.code ?? "unknown", (problem.detail ?? foreign) + reasons);
}

/** Returns the JSON of a response about the cluster. */
export async function request<T>(path: string, options?: RequestOptions): Promise<T> {
  return (await send(path, options)).json();
}

/** Returns the JSON of a response with users' data. Integers beyond 2^53 keep their digits in `JSON.stringify`. */
export async function requestData<T>(path: string, options?: RequestOptions): Promise<T> {
  const { rawJSON } = JSON as { rawJSON?: (text: string) => unknown };
  return JSON.parse(await (await send(path, options)).text(), (_, value, context?: { source?: string }) =>
    rawJSON && context?.source && Number.isInteger(value) && !Number.isSafeInteger(value) ? rawJSON(context.source) : value,
  );
}

/** Returns two hexadecimal digits for each byte, with `lead` before each pair. */
export function toHex(bytes: Uint8Array, lead = ""): string {
  return Array.from(bytes, (byte) => lead + byte.toString(16).padStart(2, "0")).join("");
}

/** Returns a query string with the parameters that have a value. */
export function query(parameters: Record<string, string | number | Uint8Array | null | undefined>): string {
  const given = Object.entries(parameters).filter(([, value]) => value !== null && value !== undefined);
  return "?" + given.map(([name, value]) => `${name}=${value instanceof Uint8Array ? toHex(value, "%") : encodeURIComponent(value!)}`).join("&");
}
