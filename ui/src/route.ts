// The address of a view is in the fragment of the URL, as in `#/queues?queue=emails`, so it works on every path of a node.

import type { Cluster } from "./live";

export interface PageProps extends Cluster {
  parameters: URLSearchParams;
}

export function currentRoute(): { page: string; parameters: URLSearchParams } {
  const [, page, parameters] = /^#\/(\w*)\??(.*)$/.exec(location.hash) ?? [];
  return { page: page || "overview", parameters: new URLSearchParams(parameters) };
}

export function link(page: string, parameters: Record<string, string | number> = {}): string {
  const text = new URLSearchParams(Object.entries(parameters).map(([name, value]) => [name, String(value)])).toString();
  return `#/${page}${text && "?"}${text}`;
}

export function go(page: string, parameters?: Record<string, string | number>) {
  location.hash = link(page, parameters);
}
