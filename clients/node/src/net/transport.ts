// HTTP requests over pooled connections. `node:http` never resends a request, follows a redirect or normalises a
// path, and an agent of our own uses no proxy.

import { X509Certificate } from "node:crypto";
import * as http from "node:http";
import * as https from "node:https";
import { createSecureContext } from "node:tls";
import { onAbort } from "../abort.js";
import { type Bytes, toBuffer } from "../arguments.js";
import { InvalidArgumentError } from "../errors.js";
import { CONNECT_TIMEOUT_MS, IDLE_TIMEOUT_MS, RESPONSE_BYTES_MAX } from "../limits.js";
import { isLoopback, parseAddress } from "./address.js";
import { EventStream } from "./event-stream.js";
import { lookup } from "./resolver.js";

const USER_AGENT = "clusterkit-node/0.1.0";

export interface HttpRequest {
  method: string;
  /** The path, including the query. */
  path: string;
  headers: Record<string, string>;
  body?: Buffer | undefined;
  /** Time for the whole response, or for the first event of a stream. */
  timeoutMs: number;
  isStream?: boolean;
  /** True if the request must not keep the process alive. */
  isBackground?: boolean;
}

export interface HttpResponse {
  status: number;
  headers: http.IncomingHttpHeaders;
  body: Buffer;
  /** Set instead of the body if a stream was requested and opened. */
  events?: EventStream;
}

/** A request that got no response. */
export interface HttpFailure {
  failure: string;
  /** False if there was no connection, so that the node can't have received anything. */
  wasSent: boolean;
}

export class Transport {
  readonly #agent: http.Agent;
  readonly #isTls: boolean;
  #authorization: string | undefined;
  /** True if there is a token, or a node has said that the cluster is secure. */
  #isConfidential = false;

  constructor({ isTls, ca, idleMax }: { isTls: boolean; ca: Bytes | undefined; idleMax: number }) {
    const pool = { lookup, keepAlive: true, noDelay: true, timeout: IDLE_TIMEOUT_MS, maxFreeSockets: idleMax };
    const trust = ca === undefined ? {} : { secureContext: createSecureContext({ ca: checkedCertificates(ca) }) };
    this.#agent = isTls ? new https.Agent({ ...pool, ...trust, rejectUnauthorized: true }) : new http.Agent(pool);
    this.#isTls = isTls;
  }

  setToken(token: string): void {
    if (!/^[!-~]+$/.test(token.trim())) {
      throw new InvalidArgumentError("the token is empty or has invalid characters; copy it again");
    }
    this.#authorization = `Bearer ${token.trim()}`;
    this.#isConfidential = true;
  }

  /** Returns false if a request to `address` would carry a token or confidential data over a network without TLS. */
  mayAsk(address: string): boolean {
    return this.#isTls || !this.#isConfidential || isLoopback(address);
  }

  /** Sends a request once. An aborted signal ends it with a failure, too. */
  async send(address: string, request: HttpRequest, signal: AbortSignal): Promise<HttpResponse | HttpFailure> {
    const target = parseAddress(address);
    if (signal.aborted) return { failure: "cancelled before the request was sent", wasSent: false };
    if (target === undefined) return { failure: "the address is invalid", wasSent: false };
    if (!this.mayAsk(address)) {
      const failure = "this address needs TLS; use https:// in the seeds, or omit the token if the cluster is insecure";
      return { failure, wasSent: false };
    }
    const headers: Record<string, string> = { ...request.headers, "user-agent": USER_AGENT };
    if (this.#authorization !== undefined) headers["authorization"] = this.#authorization;
    const options = { ...target, method: request.method, path: request.path, headers, agent: this.#agent };
    const result = await this.#exchange((this.#isTls ? https : http).request(options), request, signal);
    if ("headers" in result && "ck-secure" in result.headers && isLoopback(address)) this.#isConfidential = true;
    return result;
  }

  close(): void {
    this.#agent.destroy();
  }

  #exchange(outgoing: http.ClientRequest, request: HttpRequest, signal: AbortSignal) {
    return new Promise<HttpResponse | HttpFailure>((resolve) => {
      let wasSent = false;
      let connectTimer: NodeJS.Timeout | undefined;
      const finish = (result: HttpResponse | HttpFailure) => {
        clearTimeout(timer);
        clearTimeout(connectTimer);
        unsubscribe();
        resolve(result);
      };
      const fail = (cause: string) => {
        finish({ failure: `${wasSent ? "no response" : "could not connect"} (${cause})`, wasSent });
        outgoing.destroy();
      };
      const timer = setTimeout(fail, request.timeoutMs, "timed out").unref();
      const unsubscribe = onAbort(signal, () => fail("stopped waiting"));

      outgoing.on("error", (error: NodeJS.ErrnoException) => fail(error.message || String(error.code)));
      outgoing.on("socket", (socket) => {
        if (request.isBackground) socket.unref();
        wasSent = !socket.connecting;
        if (wasSent) return;
        connectTimer = setTimeout(fail, CONNECT_TIMEOUT_MS, "timed out").unref();
        socket.once(this.#isTls ? "secureConnect" : "connect", () => {
          wasSent = true;
          clearTimeout(connectTimer);
        });
      });
      outgoing.on("response", (incoming) => {
        read(incoming, request).then(finish, (error: Error) => fail(error.message));
      });
      outgoing.end(request.body);
    });
  }
}

async function read(incoming: http.IncomingMessage, { isStream }: HttpRequest): Promise<HttpResponse> {
  const { statusCode: status = 0, headers } = incoming;
  if (isStream && status === 200) {
    const events = new EventStream(incoming);
    if (!(await events.hasNext())) throw new Error("the stream is empty");
    return { status, headers, body: Buffer.alloc(0), events };
  }
  const chunks: Buffer[] = [];
  let size = 0;
  for await (const chunk of incoming) {
    size += chunk.length;
    if (size > RESPONSE_BYTES_MAX) throw new Error(`the body has more than ${RESPONSE_BYTES_MAX} bytes`);
    chunks.push(chunk);
  }
  return { status, headers, body: Buffer.concat(chunks) };
}

/** `createSecureContext` ignores text that isn't a certificate, and every handshake would then fail. */
function checkedCertificates(ca: Bytes): string {
  const pem = toBuffer("CA", ca).toString();
  try {
    new X509Certificate(pem);
    return pem;
  } catch (cause) {
    const message = "the CA has no certificate in PEM format; pass the output of `clusterkit ca show`, not a file name";
    throw new InvalidArgumentError(message, { cause });
  }
}
