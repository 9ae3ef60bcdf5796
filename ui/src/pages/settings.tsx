import { connection, hasToken, request, setToken } from "../api";
import { Card, Command, DialogButton, Failure, Properties, Table, useLoad } from "../components";
import { reconnect } from "../live";
import type { PageProps } from "../route";
import { command, number } from "../text";
import type { Page } from "../types";

export function Settings({ status, topology }: PageProps) {
  const signOut = () => {
    setToken(null);
    reconnect();
  };
  return (
    <div class="columns">
      <Card title="Cluster">
        <Properties
          rows={{
            Name: status.cluster?.name ?? "-",
            Id: status.cluster?.id ?? "-",
            Partitions: number(status.partitions.total),
            "Key hash": topology.hash_config?.algorithm ?? "-",
            "Replicas of a partition": number(topology.replication_factor),
            "Replicas that a write needs": [...new Set(topology.partitions.map((partition) => partition.min_in_sync))].join(" or "),
            Controller: status.control_plane.controller ?? "none",
            Voters: status.control_plane.voters.join(", "),
            Software: [...new Set(status.nodes.map((node) => node.software))].join(", "),
          }}
        />
      </Card>
      <Card title="Access">
        <Properties rows={{ Node: `${status.node} at ${connection.base}`, Credential: hasToken() ? "a token" : "none needed" }} />
        <div class="row">
          <DialogButton label="Users and tokens" title="Users and tokens">
            <Access />
          </DialogButton>
          {hasToken() && <button onClick={signOut}>Sign out</button>}
        </div>
      </Card>
    </div>
  );
}

function Access() {
  type User = { name: string; roles: string[] };
  type Token = { id: string; kind: string; user?: string | null; expires_at?: string | null };
  const { value, error } = useLoad(() => Promise.all([request<Page<User>>("/v1/users"), request<Page<Token>>("/v1/tokens")]), []);
  if (!value) return <Failure error={error} />;
  return (
    <>
      <Table
        label="Users"
        rows={value[0].items}
        id={(user) => user.name}
        empty="There are no users."
        columns={{ User: (user) => user.name, Roles: (user) => user.roles.join(", ") }}
      />
      <Command line={command("user list")} />
      <Table
        label="Tokens"
        rows={value[1].items}
        id={(token) => token.id}
        empty="There are no tokens."
        columns={{ Token: (token) => token.id, For: (token) => token.user ?? token.kind, Expires: (token) => token.expires_at ?? "never" }}
      />
      <Command line={command("token list")} />
    </>
  );
}
