// Backups, and below them the volumes of the one that the address selects.

import type { VNode } from "preact";

import { BackupState, type Backup, type ListBackupsResponse, type VolumeBackup } from "#proto/backup";
import { api } from "../api";
import { Card, Facts, Page } from "../components/layout";
import { Empty, Loaded, Notice, type Tone } from "../components/states";
import { Table, type Column } from "../components/table";
import { Ago } from "../components/time";
import { bytes, duration, seconds, word } from "../format";
import { useQuery } from "../live";
import { useParameter } from "../router";
import type { State } from "../status";
import { figureColumn, idOf, nameColumn, stateColumn, timeColumn } from "./lists";

const TONES: Partial<Record<BackupState, Tone>> = {
  [BackupState.RUNNING]: "busy",
  [BackupState.SUCCEEDED]: "ok",
  [BackupState.PARTIAL]: "warn",
  [BackupState.FAILED]: "bad",
};

function stateOf({ state }: Backup): State {
  return { label: word(BackupState, state), tone: TONES[state] ?? "idle" };
}

function notesOn({ error, cleanupError, onlyStack, volumes }: Backup): string[] {
  const missing = volumes.filter((volume) => volume.error).map((volume) => volume.name);
  const lack = missing.length > 0 ? `lacks ${missing.join(", ")}` : "";
  return [onlyStack && `only stack ${onlyStack}`, error || lack || cleanupError];
}

function longestPause(volumes: VolumeBackup[]): number | undefined {
  const pauses = volumes.flatMap(({ pause }) => (pause ? [seconds(pause)] : []));
  return pauses.length > 0 ? Math.max(...pauses) : undefined;
}

const COLUMNS: Column<Backup>[] = [
  { ...nameColumn<Backup>(idOf, ({ id }) => `/backups?backup=${id}`), title: "ID" },
  stateColumn(stateOf, notesOn),
  figureColumn("Size", (backup) => Number(backup.bytes), bytes),
  figureColumn("Added", (backup) => Number(backup.addedBytes) || undefined, bytes),
  figureColumn(
    "Duration",
    ({ startedAt, endedAt }) => startedAt && endedAt && seconds(endedAt) - seconds(startedAt),
    duration,
  ),
  figureColumn("Pause", (backup) => longestPause(backup.volumes), duration),
  { ...timeColumn<Backup>("Started", (backup) => backup.startedAt), minor: false },
];

const VOLUME_COLUMNS: Column<VolumeBackup>[] = [
  nameColumn((volume) => volume.name),
  stateColumn(
    ({ error }) => (error ? { label: "failed", tone: "bad" } : { label: "stored", tone: "ok" }),
    ({ error, live }) => [live ? "copied while it changed" : error],
  ),
  { title: "Node", cell: (volume) => volume.hostname, minor: true },
  { title: "Snapshot", cell: (volume) => <code>{volume.snapshot.slice(0, 8)}</code>, minor: true },
  figureColumn("Size", (volume) => Number(volume.bytes), bytes),
  figureColumn("Pause", (volume) => longestPause([volume]), duration),
];

export function BackupsPage(): VNode {
  const list = useQuery(api.backups.listBackups, {});
  const [id] = useParameter("backup");
  const backups = list.data?.backups ?? [];
  const selected = backups.find((backup) => backup.id === id) ?? backups.at(-1);
  return (
    <Page title="Backups">
      <Loaded query={list}>{(data) => <Settings {...data} />}</Loaded>
      {selected && (
        <>
          <div class="card">
            <Table label="Backups" columns={COLUMNS} rows={backups.toReversed()} rowKey={idOf} />
          </div>
          <Card title={`Volumes in ${selected.id}`} flush>
            <Table
              label="Volumes"
              columns={VOLUME_COLUMNS}
              rows={selected.volumes}
              rowKey={(volume) => volume.name}
              empty={<Empty title="No volumes" />}
            />
          </Card>
        </>
      )}
    </Page>
  );
}

function Settings({ settings, nextAt, lastCheck, uncovered }: ListBackupsResponse): VNode {
  if (!settings) {
    return (
      <div class="card">
        <Empty title="Backups are off" command="warren backup enable --repository URL --password-file FILE" />
      </div>
    );
  }
  return (
    <>
      {lastCheck?.error && <Notice tone="bad">The last check has failed: {lastCheck.error}</Notice>}
      {uncovered.length > 0 && <Notice tone="warn">Backups do not include {uncovered.join("; ")}.</Notice>}
      <Card title="Settings">
        <Facts
          facts={[
            ["Repository", settings.repository],
            ["Schedule", `${settings.schedule} (${settings.timeZone || "UTC"})`],
            ["Next backup", <Ago at={nextAt} />],
            ["Last check", <Ago at={lastCheck?.endedAt} />],
          ]}
        />
      </Card>
    </>
  );
}
