// The state of the cluster. Server-sent events trigger updates; polling notices what causes no event, such as a node
// that hangs. If the node fails, the page continues at another one.

import { useEffect, useState } from "preact/hooks";
import { ApiError, canonical, connection, request, send } from "./api";
import type { Activity, ClusterEvent, NodeStatus, Second, Status, Topology } from "./types";

const POLL_MS = 1_000;
/** Minimum time between two updates, so that a burst of events causes few requests. */
const UPDATE_GAP_MS = 100;
/** Time after which a silent node is given up. */
const STATUS_TIMEOUT_MS = 3_000;
/** Age at which the data counts as stale. */
const STALE_MS = 2_500;
const EVENTS_MAX = 2_000;
const SECONDS_MAX = 300;

export interface Cluster {
  status: Status;
  topology: Topology;
}

export const live = {
  cluster: null as Cluster | null,
  /** Oldest first. */
  events: [] as ClusterEvent[],
  /** Oldest first. They keep the requests of nodes that have died since. */
  seconds: [] as Second[],
  nodeActivity: [] as Activity["nodes"],
  /** Time of the last response, by `performance.now()`. */
  updatedAt: 0,
  /** How often the tab has been hidden or shown. A hidden tab requests nothing. */
  visibilityChanges: 0,
  /** Why the last update failed. */
  error: null as ApiError | null,
};

const listeners = new Set<() => void>();
let stream: AbortController | null = null;
let wake = () => {};

/** Renders the component again whenever `live` changes. */
export function useLive() {
  const [, setVersion] = useState(0);
  useEffect(() => {
    const listener = () => setVersion((version) => version + 1);
    listeners.add(listener);
    listener();
    return () => void listeners.delete(listener);
  }, []);
}

/** Returns the age of the data in whole seconds, or null if the data is current. */
export function staleSeconds(): number | null {
  const age = performance.now() - live.updatedAt;
  return age > STALE_MS ? Math.floor(age / 1_000) : null;
}

/** Returns false if the states of other nodes and of partitions may be outdated. */
export function isUpToDate(status: Status): boolean {
  return status.health.reasons.every(({ code }) => code !== "no_controller" && code !== "node_lags");
}

export function isDenied(): boolean {
  return live.error?.status === 401 || live.error?.status === 403;
}

/** Starts again, after the token has changed. */
export function reconnect() {
  closeStream();
  Object.assign(live, { cluster: null, events: [], seconds: [], error: null });
  publish();
  wake();
}

/** Keeps `live` current, while the tab is visible. Browsers allow only six connections to a node for all tabs. */
export function start() {
  document.addEventListener("visibilitychange", () => {
    live.visibilityChanges++;
    if (document.hidden) closeStream();
    else wake();
    publish();
  });
  setInterval(publish, POLL_MS);
  void followCluster();
  void followActivity();
}

function publish() {
  listeners.forEach((listener) => listener());
}

function sleep(ms: number) {
  return new Promise<void>((resolve) => setTimeout(resolve, ms));
}

async function followCluster() {
  for (let failures = 0, probes = 0; ; ) {
    const woken = new Promise<void>((resolve) => (wake = resolve));
    if (!document.hidden && !isDenied()) {
      const bases = candidates();
      const base = bases[failures % bases.length]!;
      try {
        await update(base);
        [failures, live.error] = [0, null];
        if (!isUpToDate(live.cluster!.status)) void moveToUpToDateNode(probes++);
      } catch (error) {
        closeStream();
        // Another server at the address of a member must not make the page ask for a token.
        const isKnown = base === connection.base || base === location.origin;
        live.error = isKnown && error instanceof ApiError ? error : new ApiError(0, "unreachable", "no node responds");
        if (isDenied()) [failures, connection.base] = [0, base];
        else if (++failures % bases.length !== 0) continue;
      }
      publish();
    }
    await Promise.all([sleep(UPDATE_GAP_MS), Promise.race([woken, sleep(POLL_MS)])]);
  }
}

/**
 * Returns the URLs to try, in order. Behind a load balancer or a tunnel, that is only the page's origin: the nodes would refuse
 * the page, and their addresses may belong to other servers here.
 */
function candidates(): string[] {
  const nodes = live.cluster?.status.nodes ?? [];
  const url = (node: NodeStatus) => `${location.protocol}//${node.public_addr}`;
  const isDirect = nodes.some((node) => canonical(url(node)) === canonical(location.origin));
  const members = isDirect ? nodes.filter((node) => node.status !== "left") : [];
  return [...new Set([connection.base, location.origin, ...members.map(url)])];
}

/** Asks one of the other nodes, and continues there if that node is up to date. The current node may be cut off or drained. */
async function moveToUpToDateNode(probe: number) {
  const others = candidates().slice(1);
  const base = others[probe % others.length];
  const status = base && (await requestStatus(base).catch(() => null));
  if (!status || !isUpToDate(status) || status.cluster?.id !== live.cluster?.status.cluster?.id) return;
  closeStream();
  connection.base = base;
}

function requestStatus(base: string) {
  return request<Status>("/v1/status", { base, signal: AbortSignal.timeout(STATUS_TIMEOUT_MS) });
}

/** Reads the state from the node at `base`. All requests go there from now on, if the node is a member of the cluster. */
async function update(base: string) {
  const status = await requestStatus(base);
  const known = live.cluster?.topology;
  const isOtherCluster = known !== undefined && known.cluster?.id !== status.cluster?.id;
  if (isOtherCluster && known.cluster && (!status.cluster || base !== location.origin)) {
    throw new ApiError(0, "other_cluster", `${new URL(base).host} is not a member of this cluster now`);
  }
  connection.base = base;
  if (isOtherCluster) {
    closeStream();
    Object.assign(live, { events: [], seconds: [] });
  }
  const isCurrent = known?.version === status.version && !isOtherCluster;
  live.cluster = { status, topology: isCurrent ? known : await request<Topology>("/v1/topology") };
  live.updatedAt = performance.now();
  if (!stream && !document.hidden) void followEvents();
}

function closeStream() {
  stream?.abort();
  stream = null;
}

/** Reads the event stream until it ends. `EventSource` can't send a token. */
async function followEvents() {
  const own = (stream = new AbortController());
  try {
    const response = await send("/v1/events", { signal: own.signal });
    // The stream is open before the list is requested, so that no event is missed in between.
    addEvents((await request<{ items: ClusterEvent[] }>("/v1/events?follow=false", { signal: own.signal })).items);
    const reader = response.body!.pipeThrough(new TextDecoderStream()).getReader();
    for (let rest = "", chunk; !(chunk = await reader.read()).done; ) {
      const lines = (rest + chunk.value).split("\n");
      rest = lines.pop()!;
      const events = lines.filter((line) => line.startsWith("data:")).map((line) => JSON.parse(line.slice(5)));
      // The event `lost` has no id. The update that follows reads the whole state anyway.
      addEvents(events.filter((event) => event.id));
      if (events.length > 0) wake();
    }
  } catch {
    // The next update finds out whether the node has failed.
  }
  if (stream !== own) return;
  wake();
  // A node that refuses the stream isn't asked again at once.
  await sleep(POLL_MS);
  if (stream === own) closeStream();
}

/** Adds the events that are new. Ids are the same on all nodes. */
function addEvents(events: ClusterEvent[]) {
  const known = new Set(live.events.map((event) => event.id));
  const order = (a: ClusterEvent, b: ClusterEvent) => {
    const [[versionA, numberA], [versionB, numberB]] = [a.id.split("."), b.id.split(".")];
    return Number(versionA) - Number(versionB) || Number(numberA) - Number(numberB);
  };
  live.events = [...live.events, ...events.filter((event) => !known.has(event.id))].sort(order).slice(-EVENTS_MAX);
  publish();
}

async function followActivity() {
  for (let fetchedAt = 0; ; await sleep(live.cluster ? POLL_MS : UPDATE_GAP_MS)) {
    if (!live.cluster || live.error || document.hidden) continue;
    const missing = live.seconds.length ? Math.ceil((Date.now() - fetchedAt) / 1_000) + 1 : SECONDS_MAX;
    const count = Math.max(1, Math.min(missing, SECONDS_MAX));
    const signal = AbortSignal.timeout(STATUS_TIMEOUT_MS);
    const activity = await request<Activity>(`/v1/activity?seconds=${count}`, { signal }).catch(() => null);
    if (!activity) continue;
    fetchedAt = Date.now();
    // The clock of another node may be behind.
    const kept = live.seconds.filter((second) => second.at <= activity.seconds.at(-1)!.at);
    const added = activity.seconds.filter((second) => second.at > (kept.at(-1)?.at ?? 0));
    live.seconds = [...kept, ...added].slice(-SECONDS_MAX);
    live.nodeActivity = activity.nodes;
    publish();
  }
}
