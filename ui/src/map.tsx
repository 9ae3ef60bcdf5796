// The partitions as a grid on a canvas. The page Partitions has the same data as a table.

import { colour, useDrawing } from "./components";
import type { Cluster } from "./live";
import { go, link } from "./route";
import { counted } from "./text";
import type { Partition } from "./types";

const HEIGHT = 220;
/** Number of `--node-N` colours in the style sheet. */
const COLOUR_COUNT = 7;

/** Returns square cells that fill the width, and are as large as the height allows. */
function layout(width: number, count: number) {
  let columns = Math.max(1, Math.ceil(Math.sqrt((count * width) / HEIGHT)));
  while (Math.ceil(count / columns) * (width / columns) > HEIGHT) columns++;
  return { columns, side: width / columns };
}

export function PartitionMap({ status, topology }: Cluster) {
  const { partitions } = topology;
  const nodes = status.nodes.map((node) => node.id);
  const colourOf = (node: string) => `node-${nodes.indexOf(node) % COLOUR_COUNT}`;
  const canvas = useDrawing<HTMLCanvasElement>(
    (canvas) => draw(canvas, partitions, new Map(nodes.map((node) => [node, colour(colourOf(node))]))),
    [topology, nodes.join()],
  );
  const partitionAt = ({ offsetX, offsetY }: MouseEvent) => {
    const { columns, side } = layout(canvas.current!.clientWidth, partitions.length);
    return partitions[Math.floor(offsetY / side) * columns + Math.floor(offsetX / side)];
  };
  const explain = (event: MouseEvent) => {
    const partition = partitionAt(event);
    canvas.current!.title = partition ? `partition-${partition.id}: ${partition.leader ?? "no leader"}` : "";
  };
  const open = (event: MouseEvent) => {
    const partition = partitionAt(event);
    if (partition) go("partitions", { id: partition.id });
  };
  const count = (isCounted: (partition: Partition) => boolean) => partitions.filter(isCounted).length;
  const led = nodes.map((node) => [node, count((partition) => partition.leader === node)] as const);
  const summary = [
    counted(partitions.length, "partition"),
    ...led.map(([node, leads]) => `${node} leads ${leads}`),
    `${count((partition) => partition.leader !== null && partition.health !== "ok")} lack replicas`,
    `${count((partition) => partition.leader === null)} have no leader`,
  ];
  return (
    <>
      <canvas ref={canvas} class="map" role="img" aria-label={summary.join(", ")} onMouseMove={explain} onClick={open} />
      <ul class="legend">
        {led.map(([node, leads]) => (
          <li>
            <span class="swatch" style={{ background: `var(--${colourOf(node)})` }} />
            <a href={link("partitions", { leader: node })}>
              {node} leads {leads}
            </a>
          </li>
        ))}
      </ul>
      <p class="muted">
        Hatched: replicas are missing. Crossed: no leader. <a href={link("partitions")}>Show as a table</a>
      </p>
    </>
  );
}

function draw(canvas: HTMLCanvasElement, partitions: Partition[], colours: Map<string, string>) {
  const width = canvas.clientWidth;
  [canvas.width, canvas.height] = [width * devicePixelRatio, HEIGHT * devicePixelRatio];
  const context = canvas.getContext("2d")!;
  context.scale(devicePixelRatio, devicePixelRatio);
  const { columns, side } = layout(width, partitions.length);
  const size = side - Math.min(3, side / 8);
  const [unled, gap, cross] = [colour("border"), colour("background"), colour("bad")];
  context.lineWidth = Math.max(1, side / 12);
  for (const { id, leader, health } of partitions) {
    const [x, y] = [(id % columns) * side, Math.floor(id / columns) * side];
    context.fillStyle = colours.get(leader ?? "") ?? unled;
    context.fillRect(x, y, size, size);
    if (health === "ok") continue;
    context.beginPath();
    context.moveTo(x, y + size);
    context.lineTo(x + size, y);
    if (leader === null) {
      context.moveTo(x, y);
      context.lineTo(x + size, y + size);
    }
    context.strokeStyle = leader === null ? cross : gap;
    context.stroke();
  }
}
