import { useRef, useState } from "preact/hooks";
import { query, request, requestData } from "../api";
import { Badge, Card, Command, DialogButton, Failure, Field, Form, Table, useDraft, useLoad } from "../components";
import { go, link, type PageProps } from "../route";
import { BASE64, clock, command, counted, fromBase64, number } from "../text";
import type { Page } from "../types";

const JOBS_SHOWN = 20;
const PAYLOAD_CHARACTERS_MAX = 300;
/** The longest timeout that a node accepts, which `queue dlq replay` uses too. */
const REPLAY_TIMEOUT_S = 60;

interface Queue {
  name: string;
  paused: boolean;
  ready: number;
  blocked: number;
  inflight: number;
  delayed: number;
  dlq: number;
  oldest_ready_ms?: number | null;
  totals: { enqueued: number; acked: number };
}

interface Job {
  id: string;
  payload?: unknown;
  payload_base64?: string | null;
  priority: number;
  tries: number;
  enqueued_at_ms: number;
  reason?: string | null;
}

function path(ns: string, queue: string, rest: string, parameters = {}): string {
  return `/v1/queues/${encodeURIComponent(queue)}/${rest}${query({ ns, ...parameters })}`;
}

/** Loads the queues again and again, with their rates since the previous response. */
function useQueues(ns: string) {
  const previous = useRef<{ ns: string; at: number; queues: Map<string, Queue> } | null>(null);
  const load = async () => {
    const { items } = await request<Page<Queue>>(`/v1/queues${query({ ns })}`);
    const [before, at] = [previous.current, performance.now()];
    previous.current = { ns, at, queues: new Map(items.map((queue) => [queue.name, queue])) };
    return items.map((queue) => {
      const earlier = before?.ns === ns ? before.queues.get(queue.name) : undefined;
      const rate = (total: keyof Queue["totals"]) =>
        earlier && Math.max(0, ((queue.totals[total] - earlier.totals[total]) * 1_000) / (at - before!.at));
      return { ...queue, enqueueRate: rate("enqueued"), ackRate: rate("acked") };
    });
  };
  return useLoad(load, [ns], true);
}

export function Queues({ parameters }: PageProps) {
  const [ns, name] = [parameters.get("ns") ?? "default", parameters.get("queue")];
  const { value: queues, error, reload } = useQueues(ns);
  const [typedNs, setTypedNs] = useDraft(ns, parameters);
  const chosen = queues?.find((queue) => queue.name === name);
  return (
    <>
      <Card title="All queues">
        <Form label="List" command={command("queue list", [], { ns: typedNs })} run={() => go("queues", { ns: typedNs })}>
          <Field label="Namespace" value={typedNs} onInput={setTypedNs} isRequired />
        </Form>
        <Failure error={error} />
        {queues && (
          <Table
            label="Queues"
            rows={queues}
            id={(queue) => queue.name}
            empty="This namespace has no queues. The first job creates a queue."
            columns={{
              Queue: (queue) => <a href={link("queues", { ns, queue: queue.name })}>{queue.name}</a>,
              State: (queue) => <Badge state={queue.paused ? "paused" : "running"} />,
              Ready: (queue) => number(queue.ready),
              Leased: (queue) => number(queue.inflight),
              Waiting: (queue) => number(queue.delayed + queue.blocked),
              Dead: (queue) => <span class={queue.dlq ? "warning" : ""}>{number(queue.dlq)}</span>,
              "Oldest ready": (queue) => (queue.oldest_ready_ms ? `${number(queue.oldest_ready_ms / 1_000)} s` : "-"),
              "Added / s": (queue) => number(queue.enqueueRate),
              "Done / s": (queue) => number(queue.ackRate),
            }}
          />
        )}
      </Card>
      {chosen && <OneQueue key={`${ns}/${name}`} ns={ns} queue={chosen} onChange={reload} />}
      <Card title={`Publish a job in namespace ${ns}`}>
        <Publish key={name} ns={ns} name={name ?? ""} onChange={reload} />
      </Card>
    </>
  );
}

function OneQueue({ ns, queue, onChange }: { ns: string; queue: Queue; onChange: () => void }) {
  const { name } = queue;
  const verb = queue.paused ? "resume" : "pause";
  const toggle = async () => {
    await request(path(ns, name, verb), { method: "POST" });
    onChange();
    return `${queue.paused ? "Resumed" : "Paused"} ${name} in namespace ${ns}.`;
  };
  const retry = async () => {
    const target = path(ns, name, "dlq/replay", { timeout: `${REPLAY_TIMEOUT_S}s` });
    // The node gives up first, so that it can report the reason.
    const signal = AbortSignal.timeout((REPLAY_TIMEOUT_S + 5) * 1000);
    const { replayed } = await request<{ replayed: number }>(target, { json: {}, signal });
    onChange();
    return `${counted(replayed, "job")} will be tried again.`;
  };
  return (
    <div class="columns">
      <Card title={`Next jobs of ${name} in namespace ${ns}`}>
        <Jobs ns={ns} name={name} list="peek" />
        <Command line={command("queue peek", [name], { ns })} />
        <Form label={queue.paused ? "Resume the queue" : "Pause the queue"} command={command(`queue ${verb}`, [name], { ns })} run={toggle} />
      </Card>
      <Card title={`Dead jobs of ${name}`}>
        <Jobs ns={ns} name={name} list="dlq" />
        <Command line={command("queue dlq list", [name], { ns })} />
        <DialogButton label="Retry" title={`Retry the dead jobs of ${name} in namespace ${ns}`}>
          <p>All dead jobs become ready again, as if they had never been tried.</p>
          <Form label="Retry all" command={command("queue dlq replay", [name], { ns })} run={retry} />
        </DialogButton>
      </Card>
    </div>
  );
}

function bytesText(base64: string): string {
  const text = fromBase64(base64);
  return text === null || text.startsWith(BASE64) ? BASE64 + base64 : text;
}

function payloadText({ payload, payload_base64: base64 }: Job): string {
  const text = typeof base64 === "string" ? bytesText(base64) : JSON.stringify(payload ?? null);
  return text.length > PAYLOAD_CHARACTERS_MAX ? `${text.slice(0, PAYLOAD_CHARACTERS_MAX)}…` : text;
}

function Jobs({ ns, name, list }: { ns: string; name: string; list: "peek" | "dlq" }) {
  const { value, error } = useLoad(() => requestData<Page<Job>>(path(ns, name, list, { limit: JOBS_SHOWN })), [ns, name], true);
  const isDead = list === "dlq";
  return (
    <>
      <Failure error={error} />
      {value && (
        <Table
          label={isDead ? "Dead jobs" : "Next jobs"}
          rows={value.items}
          id={(job) => job.id}
          empty={isDead ? "No job is dead." : "No job is ready."}
          columns={{
            Job: (job) => job.id,
            Added: (job) => clock(job.enqueued_at_ms).slice(0, 8),
            Payload: (job) => <span class="data">{payloadText(job)}</span>,
            [isDead ? "Reason" : "Priority"]: (job) => <span class="data">{isDead ? job.reason : job.priority}</span>,
          }}
        />
      )}
    </>
  );
}

function Publish({ ns, name, onChange }: { ns: string; name: string; onChange: () => void }) {
  const [[queue, setQueue], [payload, setPayload]] = [useState(name), useState("")];
  const publish = async () => {
    const { job_id } = await request<{ job_id: string }>(path(ns, queue, "push"), { bytes: payload });
    onChange();
    return `${job_id} is added to ${queue}.`;
  };
  return (
    <Form label="Publish" command={command("queue enqueue", [queue || "QUEUE", payload], { ns })} run={publish}>
      <Field label="Queue" value={queue} onInput={setQueue} isRequired />
      <Field label="Payload" value={payload} onInput={setPayload} isRequired />
    </Form>
  );
}
