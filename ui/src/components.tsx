// Parts that several pages use.

import type { ComponentChildren } from "preact";
import { useEffect, useId, useRef, useState } from "preact/hooks";
import { number, words } from "./text";

/** Number of rows that a table shows at a time. */
const TABLE_ROWS = 100;
/** Time between two requests of `useLoad` with `repeats`. */
const REPEAT_MS = 2_000;

const GOOD = ["healthy", "alive", "ok", "in sync", "running"];
const BAD = ["unavailable", "dead", "leaderless", "below_min_in_sync"];

export function tone(state: string): string {
  return GOOD.includes(state) ? "good" : BAD.includes(state) ? "bad" : "warning";
}

export function Badge({ state }: { state: string }) {
  return <span class={`badge ${tone(state)}`}>{words(state)}</span>;
}

export function Card({ title, children }: { title: string; children: ComponentChildren }) {
  return (
    <section class="card">
      <h2>{title}</h2>
      {children}
    </section>
  );
}

/** Shows the command line that does the same as the page. */
export function Command({ line }: { line: string }) {
  if (!line) return null;
  return (
    <p class="command">
      <span class="muted">Command: </span>
      <code>{line}</code>
    </p>
  );
}

export function Failure({ error }: { error: string | null }) {
  return error === null ? null : (
    <p role="alert" class="bad">
      {error}
    </p>
  );
}

export function Properties({ rows }: { rows: Record<string, ComponentChildren> }) {
  return (
    <dl>
      {Object.entries(rows).flatMap(([name, value]) => [<dt>{name}</dt>, <dd>{value}</dd>])}
    </dl>
  );
}

interface TableProps<T> {
  label: string;
  /** The cell of each column. The first cell names the row. */
  columns: Record<string, (row: T) => ComponentChildren>;
  rows: T[];
  id: (row: T) => string | number;
  empty?: string;
}

export function Table<T>({ label, columns, rows, id, empty }: TableProps<T>) {
  const [wanted, setStart] = useState(0);
  if (rows.length === 0) return <p class="muted">{empty ?? "There are no entries."}</p>;
  const start = wanted < rows.length ? wanted : 0;
  const shown = rows.slice(start, start + TABLE_ROWS);
  const isLast = start + TABLE_ROWS >= rows.length;
  return (
    <>
      <div class="scroll" role="group" aria-label={label} tabIndex={0}>
        <table aria-label={label}>
          <thead>
            <tr>
              {Object.keys(columns).map((name) => (
                <th scope="col">{name}</th>
              ))}
            </tr>
          </thead>
          <tbody>
            {shown.map((row) => (
              <tr key={id(row)}>
                {Object.values(columns).map((cell, at) => (at ? <td>{cell(row)}</td> : <th scope="row">{cell(row)}</th>))}
              </tr>
            ))}
          </tbody>
        </table>
      </div>
      {rows.length > TABLE_ROWS && (
        <p class="row">
          <button aria-disabled={start === 0} onClick={() => setStart(Math.max(0, start - TABLE_ROWS))}>
            Previous
          </button>
          <button aria-disabled={isLast} onClick={() => isLast || setStart(start + TABLE_ROWS)}>
            Next
          </button>
          <span role="status">
            {number(start + 1)} to {number(start + shown.length)} of {number(rows.length)}
          </span>
        </p>
      )}
    </>
  );
}

interface FieldProps {
  label: string;
  value: string;
  onInput: (value: string) => void;
  isRequired?: boolean;
  isLong?: boolean;
}

export function Field({ label, value, onInput, isRequired, isLong }: FieldProps) {
  const shared = { value, required: isRequired, spellcheck: false };
  return (
    <label class={isLong ? "long" : ""}>
      {label}
      {isLong ? (
        <textarea {...shared} rows={5} onInput={(event) => onInput(event.currentTarget.value)} />
      ) : (
        <input {...shared} onInput={(event) => onInput(event.currentTarget.value)} />
      )}
    </label>
  );
}

interface SelectProps {
  label: string;
  value: string;
  options: string[];
  onChange: (value: string) => void;
}

/** Shows `value` even if it is not among the options. */
export function Select({ label, value, options, onChange }: SelectProps) {
  const id = useId();
  return (
    <span class="field">
      <label for={id}>{label}</label>
      <select id={id} value={value} onChange={(event) => onChange(event.currentTarget.value)}>
        {(options.includes(value) ? options : [value, ...options]).map((option) => (
          <option key={option} value={option}>
            {words(option)}
          </option>
        ))}
      </select>
    </span>
  );
}

interface FormProps {
  /** Text of the button. */
  label: string;
  command?: string;
  /** Carries out the action, and may return a sentence about its result. */
  run: () => Promise<string | void> | void;
  children?: ComponentChildren;
}

/** Fields with a button. Shows the equivalent command, and the result or the error. */
export function Form({ label, command, run, children }: FormProps) {
  const [state, setState] = useState<{ isBusy?: boolean; result?: string; error?: string }>({});
  const submit = async (event: Event) => {
    event.preventDefault();
    if (state.isBusy) return;
    setState({ isBusy: true });
    try {
      setState({ result: (await run()) ?? undefined });
    } catch (error) {
      setState({ error: (error as Error).message });
    }
  };
  // The first click can turn the button into its opposite, as from Pause to Resume.
  const ignoreDoubleClick = (event: MouseEvent) => event.detail > 1 && event.preventDefault();
  const ignoreHeldEnter = (event: KeyboardEvent) => event.repeat && event.key === "Enter" && event.preventDefault();
  return (
    <form onSubmit={submit}>
      <div class="row">
        {children}
        <button class="primary" aria-disabled={state.isBusy} onClick={ignoreDoubleClick} onKeyDown={ignoreHeldEnter}>
          {label}
        </button>
      </div>
      {command && <Command line={command} />}
      <p role="status">{state.isBusy ? "Waiting for the cluster…" : state.result}</p>
      <Failure error={state.error ?? null} />
    </form>
  );
}

interface DialogButtonProps {
  label: string;
  /** Names the dialog, and the button for screen readers. It begins with `label`. */
  title: string;
  /** Rendered only while the dialog is open. */
  children: ComponentChildren;
}

/** A button that opens a modal dialog, so that no single click changes the cluster. */
export function DialogButton({ label, title, children }: DialogButtonProps) {
  const [isOpen, setOpen] = useState(false);
  const dialog = useRef<HTMLDialogElement>(null);
  useEffect(() => void (isOpen && dialog.current?.showModal()), [isOpen]);
  return (
    <>
      <button aria-label={title} aria-haspopup="dialog" onClick={() => setOpen(true)}>
        {label}
      </button>
      {isOpen && (
        <dialog ref={dialog} aria-label={title} onClose={() => setOpen(false)}>
          <div class="row spread">
            <h2>{title}</h2>
            <button onClick={() => dialog.current?.close()}>Close</button>
          </div>
          {children}
        </dialog>
      )}
    </>
  );
}

/** Keeps the text of a field that starts as `given`. Typed text is dropped when `source`, the origin of `given`, is replaced. */
export function useDraft<T extends string | null>(given: T, source: unknown) {
  const [draft, setDraft] = useState<{ source: unknown; text: string } | null>(null);
  return [draft && draft.source === source ? draft.text : given, (text: string) => setDraft({ source, text })] as const;
}

/**
 * Loads a value whenever `inputs` change, and with `repeats` every two seconds. After an error, the last value for the same
 * inputs stays.
 */
export function useLoad<T>(load: () => Promise<T>, inputs: unknown[], repeats = false) {
  const key = JSON.stringify(inputs);
  const [loaded, setLoaded] = useState<{ key: string; value?: T; error?: string }>({ key });
  const [reloads, setReloads] = useState(0);
  useEffect(() => {
    let [isCurrent, timer] = [true, 0];
    const run = async () => {
      if (!repeats || !document.hidden) {
        const outcome = await load().then(
          (value) => ({ value }),
          (error: Error) => ({ error: error.message }),
        );
        if (isCurrent) setLoaded((last) => ({ key, value: last.key === key ? last.value : undefined, ...outcome }));
      }
      if (isCurrent && repeats) timer = setTimeout(run, REPEAT_MS);
    };
    void run();
    return () => {
      isCurrent = false;
      clearTimeout(timer);
    };
  }, [key, reloads]);
  const { value, error } = loaded.key === key ? loaded : { value: undefined, error: undefined };
  return { value, error: error ?? null, reload: () => setReloads((count) => count + 1) };
}

/** Calls `draw` now and whenever the width of the element or the colour scheme changes. `draw` may return a cleanup. */
export function useDrawing<E extends HTMLElement>(draw: (element: E) => (() => void) | void, inputs: unknown[]) {
  const element = useRef<E>(null);
  const [look, setLook] = useState("");
  useEffect(() => {
    const dark = matchMedia("(prefers-color-scheme: dark)");
    const changed = () => setLook(`${element.current?.clientWidth} ${dark.matches}`);
    const observer = new ResizeObserver(changed);
    observer.observe(element.current!);
    dark.addEventListener("change", changed);
    return () => {
      observer.disconnect();
      dark.removeEventListener("change", changed);
    };
  }, []);
  useEffect(() => draw(element.current!), [look, ...inputs]);
  return element;
}

/** Returns the value of a colour variable of the style sheet, for canvases. */
export function colour(name: string): string {
  return getComputedStyle(document.documentElement).getPropertyValue(`--${name}`);
}
