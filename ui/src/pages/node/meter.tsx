// How much of a node's CPU, memory and disk is taken.

import type { VNode } from "preact";

import type { Node } from "#proto/node";
import type { DiskSpace } from "#proto/stats";
import { bytes, count, percent, UNKNOWN } from "../../format";
import "./meter.css";

const NEARLY_FULL = 0.9;

interface MeterProps {
  node: Node;
  used: number | undefined;
  label?: string;
}

export function CpuMeter({ node, used, label }: MeterProps): VNode {
  const total = Number(node.description?.resources?.cpuMillis ?? 0) / 1000;
  // Reports that arrive unevenly can put a busy node just above all its cores.
  const share = Math.min(used ?? NaN, total) / total;
  return <Meter label={label} share={share} text={`${percent(share)} of ${count(total, "core")}`} />;
}

export function MemoryMeter({ node, used, label }: MeterProps): VNode {
  const total = Number(node.description?.resources?.memoryBytes ?? 0);
  return <Meter label={label} share={(used ?? NaN) / total} text={`${bytes(used)} of ${bytes(total)}`} />;
}

export function DiskMeter({ disk, label }: { disk: DiskSpace | undefined; label?: string }): VNode {
  const total = disk && disk.usedBytes + disk.availableBytes;
  return <Meter label={label} share={diskShare(disk) ?? NaN} text={`${bytes(disk?.usedBytes)} of ${bytes(total)}`} />;
}

export function diskShare(disk: DiskSpace | undefined): number | undefined {
  return disk && Number(disk.usedBytes) / Math.max(Number(disk.usedBytes + disk.availableBytes), 1);
}

function Meter({ label, share, text }: { label?: string; share: number; text: string }): VNode {
  const isKnown = Number.isFinite(share);
  return (
    <div class="meter small">
      {label && <span class="muted">{label}</span>}
      <span>{isKnown ? text : UNKNOWN}</span>
      <div class="meter-track">
        {isKnown && share > 0 && (
          <div class={share < NEARLY_FULL ? "busy" : "warn"} style={{ width: `${100 * share}%` }} />
        )}
      </div>
    </div>
  );
}
