// Backups, and below them the volumes of the one that the address selects.

import type { ComponentChildren, VNode } from "preact";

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

function notesOn({ error, cleanupError, foreign, onlyStack, volumes, mounts }: Backup): string[] {
  const missing = [...volumes, ...mounts].filter((volume) => volume.error).map((volume) => volume.name);
  const lack = missing.length > 0 ? `lacks ${missing.join(", ")}` : "";
  return [foreign ? "of another cluster" : "", onlyStack && `only stack ${onlyStack}`, error || lack || cleanupError];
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
  figureColumn("Pause", (backup) => longestPause([...backup.volumes, ...backup.mounts]), duration),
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
  // A running backup lists its volumes only at its end.
  const selected = backups.findLast((backup) => (id ? backup.id === id : backup.state !== BackupState.RUNNING));
  return (
    <Page title="Backups">
      <Loaded query={list}>{(data) => <Settings {...data} />}</Loaded>
      {id && list.data && !selected && <Notice tone="warn">There is no backup {id}. It may have expired.</Notice>}
      {backups.length > 0 && (
        <div class="card">
          <Table label="Backups" columns={COLUMNS} rows={backups.toReversed()} rowKey={idOf} />
        </div>
      )}
      {selected && (
        <Card title={`Volumes in ${selected.id}`} flush>
          <Table
            label="Volumes"
            columns={VOLUME_COLUMNS}
            rows={[...selected.volumes, ...selected.mounts.filter((mount) => mount.snapshot || mount.error)]}
            rowKey={(volume) => volume.name + volume.snapshot}
            empty={<Empty title={selected.state === BackupState.RUNNING ? "It is still running" : "No volumes"} />}
          />
        </Card>
      )}
    </Page>
  );
}

function Settings({ settings, nextAt, lastCheck, restores, uncovered }: ListBackupsResponse): VNode {
  if (!settings) {
    return (
      <div class="card">
        <Empty title="Backups are off" command="warren backup enable --repository URL --password-file FILE" />
      </div>
    );
  }
  const facts: [string, ComponentChildren][] = [
    ["Repository", settings.repository],
    ["Schedule", `${settings.schedule} (${settings.timeZone || "UTC"})`],
    ["Next backup", <Ago at={nextAt} />],
  ];
  if (lastCheck) facts.push(["Last check", <Ago at={lastCheck.endedAt} />]);
  const restore = restores.at(-1);
  const restored = restore && [...restore.volumes, ...restore.mounts].map((volume) => volume.name).join(", ");
  return (
    <>
      {restore?.state === BackupState.RUNNING && <Notice tone="busy">Restoring {restored}.</Notice>}
      {restore?.error && (
        <Notice tone="bad">
          The last restore, of {restored}, has failed: {restore.error}
        </Notice>
      )}
      {lastCheck?.error && <Notice tone="bad">The last check has failed: {lastCheck.error}</Notice>}
      {uncovered.length > 0 && <Notice tone="warn">Backups do not include {uncovered.join("; ")}.</Notice>}
      <Card title="Settings">
        <Facts facts={facts} />
      </Card>
    </>
  );
}
