import { useState } from "preact/hooks";
import { query, requestData } from "../api";
import { Card, Command, DialogButton, Failure, Field, Form, Properties, Table, useDraft, useLoad } from "../components";
import { go, type PageProps } from "../route";
import { BASE64, command, fromBase64, keyBytes, number, toBase64 } from "../text";
import type { Page } from "../types";

const PAGE_KEYS = 50;
/** Maximum number of requests for one page of keys. A response can be empty although more keys follow. */
const PAGE_REQUESTS_MAX = 20;
/** Larger values are not loaded. */
const VALUE_BYTES_MAX = 64 * 1024;

interface Entry {
  key?: string;
  key_base64?: string;
  value_base64?: string;
  value_bytes: number;
  /** Not always a number; see `requestData`. */
  version: unknown;
  expires_at?: string | null;
}

function keyText({ key, key_base64 }: Entry): string {
  const isPlain = key !== undefined && !key.startsWith(BASE64) && !/\p{C}/u.test(key);
  return isPlain ? key : BASE64 + (key_base64 ?? toBase64(key!));
}

/** Carries out one operation. The batch route takes any key; browsers would change `..` in a path. */
async function operate(ns: string, key: string, operation: { op: string; [option: string]: unknown }) {
  type Result = { entry?: Entry & { found: boolean }; error?: { detail: string } | null };
  const named = key.startsWith(BASE64) ? { key_base64: key.slice(BASE64.length) } : { key };
  const json = { operations: [{ ...named, ...operation }] };
  const options = { json, isRead: operation.op === "get" };
  const [result] = (await requestData<{ results: Result[] }>(`/v1/kv/batch${query({ ns })}`, options)).results;
  if (result!.error) throw new Error(result!.error.detail);
  return result!;
}

async function listKeys(ns: string, typedPrefix: string, cursor?: string | null): Promise<Page<Entry>> {
  const prefix = keyBytes(typedPrefix);
  const items: Entry[] = [];
  for (let count = 0; count < PAGE_REQUESTS_MAX && items.length < PAGE_KEYS && cursor !== null; count++) {
    const page: Page<Entry> = await requestData(`/v1/kv${query({ ns, prefix, cursor, limit: PAGE_KEYS - items.length })}`);
    items.push(...page.items);
    cursor = page.next_cursor ?? null;
  }
  return { items, next_cursor: cursor };
}

export function Keys({ parameters }: PageProps) {
  const [ns, prefix] = [parameters.get("ns") ?? "default", parameters.get("prefix") ?? ""];
  const cursor = parameters.get("cursor") ?? undefined;
  const { value: page, error, reload } = useLoad(() => listKeys(ns, prefix, cursor), [ns, prefix, cursor]);
  return (
    <>
      <Card title="Browse">
        <Search parameters={parameters} ns={ns} prefix={prefix} onSearch={reload} />
        <Failure error={error} />
        {page && (
          <Table
            label="Keys"
            rows={page.items}
            id={keyText}
            empty={page.next_cursor ? "No keys found so far. Go to the next page." : "There are no keys with this prefix."}
            columns={{
              Key: (entry) => <span class="data">{keyText(entry)}</span>,
              Bytes: (entry) => number(entry.value_bytes),
              Version: (entry) => JSON.stringify(entry.version),
              Expires: (entry) => entry.expires_at ?? "never",
              Actions: (entry) => (
                <div class="actions">
                  <DialogButton label="Open" title={`Open ${keyText(entry)} in namespace ${ns}`}>
                    <Value ns={ns} listed={entry} onChange={reload} />
                  </DialogButton>
                  <DialogButton label="Delete" title={`Delete ${keyText(entry)} from namespace ${ns}`}>
                    <Delete ns={ns} keyText={keyText(entry)} onChange={reload} />
                  </DialogButton>
                </div>
              ),
            }}
          />
        )}
        <p class="row">
          {page?.next_cursor && <button onClick={() => go("keys", { ns, prefix, cursor: page.next_cursor! })}>Next page</button>}
          <span class="muted">Keys are listed partition by partition.</span>
        </p>
      </Card>
      <Card title={`Add a key to namespace ${ns}`}>
        <Add ns={ns} onChange={reload} />
      </Card>
    </>
  );
}

function Search({ parameters, onSearch, ...given }: { parameters: URLSearchParams; ns: string; prefix: string; onSearch: () => void }) {
  const [[ns, setNs], [prefix, setPrefix]] = [useDraft(given.ns, parameters), useDraft(given.prefix, parameters)];
  const search = () => {
    go("keys", { ns, prefix });
    onSearch();
  };
  return (
    <Form label="List" command={command("kv scan", prefix ? [prefix] : [], { ns })} run={search}>
      <Field label="Namespace" value={ns} onInput={setNs} isRequired />
      <Field label="Prefix" value={prefix} onInput={setPrefix} />
    </Form>
  );
}

function Add({ ns, onChange }: { ns: string; onChange: () => void }) {
  const [[key, setKey], [value, setValue], [ttl, setTtl]] = [useState(""), useState(""), useState("")];
  const add = async () => {
    await operate(ns, key, { op: "put", value, ttl: ttl || undefined, if_absent: true });
    onChange();
    return `${key} is set.`;
  };
  const line = command("kv put", [key || "KEY", value], { "if-absent": true, ttl: ttl || undefined, ns });
  return (
    <Form label="Add" command={line} run={add}>
      <Field label="Key" value={key} onInput={setKey} isRequired />
      <Field label="Value" value={value} onInput={setValue} />
      <Field label="Time to live, as in 30m" value={ttl} onInput={setTtl} />
    </Form>
  );
}

function Value({ ns, listed, onChange }: { ns: string; listed: Entry; onChange: () => void }) {
  const key = keyText(listed);
  const isSmall = listed.value_bytes <= VALUE_BYTES_MAX;
  const load = async () => {
    if (!isSmall) return listed;
    const { entry } = await operate(ns, key, { op: "get" });
    return entry?.found ? entry : null;
  };
  const { value: entry, error, reload } = useLoad(load, [ns, key]);
  const stored = entry?.value_base64 === undefined ? null : fromBase64(entry.value_base64);
  // An edit must not outlive its entry: with a newer version, Save would overwrite a value that was never shown.
  const [value, setValue] = useDraft(stored, entry);
  if (!entry) return <Failure error={entry === null ? "The key no longer exists." : error} />;
  const version = JSON.stringify(entry.version);
  const save = async () => {
    await operate(ns, key, { op: "put", value, if_version: entry.version, keep_ttl: true });
    reload();
    onChange();
    return `${key} is set.`;
  };
  return (
    <>
      <Failure error={error} />
      <Properties rows={{ Version: version, Expires: entry.expires_at ?? "never" }} />
      {value === null ? (
        <>
          <p>The value is too large to show, or is not text.</p>
          <Command line={command("kv get", [key], { ns })} />
        </>
      ) : (
        <Form label="Save" command={command("kv put", [key, value], { "if-version": version, "keep-ttl": true, ns })} run={save}>
          <Field label="Value" value={value} onInput={setValue} isLong />
        </Form>
      )}
    </>
  );
}

function Delete({ ns, keyText: key, onChange }: { ns: string; keyText: string; onChange: () => void }) {
  const remove = async () => {
    await operate(ns, key, { op: "delete" });
    onChange();
    return `${key} is removed.`;
  };
  return <Form label="Delete the key" command={command("kv del", [key], { ns })} run={remove} />;
}
