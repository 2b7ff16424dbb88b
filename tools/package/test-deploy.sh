#!/usr/bin/env bash
# Tests the image, the Compose file and the Helm chart, as far as that is possible without a container
# runtime. Must run as root, after tools/package/image.sh. Helm, Kubernetes, etcd and Compose are taken from
# the PATH, or else installed from conda-forge into the cache.
set -euo pipefail
cd "$(dirname "$0")/../.."
. tools/env.sh

if [ "${1:-}" != isolated ]; then
  PATH=$PATH:$breccia_cache/deploy/bin
  for program in helm kubectl kube-apiserver etcd docker-compose; do
    command -v $program >/dev/null && continue
    command -v micromamba >/dev/null || { echo "test-deploy: install $program, or micromamba" >&2 && exit 1; }
    micromamba create --yes --quiet --prefix "$breccia_cache/deploy" --channel conda-forge \
      kubernetes-helm kubernetes-client kubernetes-server etcd docker-compose
  done
  # Every process and mount of the test ends with these namespaces.
  exec timeout 1200 unshare --net --mount --pid --fork --kill-child --mount-proc tools/package/test-deploy.sh isolated
fi

archive=$(realpath "${CARGO_TARGET_DIR:-target}/image/breccia.tar")
work=$(mktemp -d)
trap 'status=$?; set +e; kill -9 -1 2>/dev/null; wait; [ $status = 0 ] || tail -n 15 "$work"/*.log; rm -rf "$work"; exit $status' EXIT
ip link set lo up
mount -t tmpfs none /run
step() { printf '%4d s  %s\n' $SECONDS "$*"; }
await() { for _ in $(seq 600); do "$@" >/dev/null 2>&1 && return; sleep 0.2; done; echo "timed out: $*" >&2; false; }

step "buildah runs the image"
buildah() { command buildah --root "$work/store" --runroot "$work/run" --storage-driver vfs "$@"; }
container=$(buildah from --quiet "docker-archive:$archive")
version=$(buildah run --isolation chroot "$container" breccia --version | cut -d' ' -f2)
image=$(buildah mount "$container")

step "Compose accepts its file"
docker-compose --file packaging/compose.yaml config --images | grep -cx "breccia:$version" | grep -qx 3
docker-compose --file packaging/compose.yaml config --format json |
  jq -e 'all(.services[]; .environment.BRECCIA_MEMORY)' >/dev/null
docker-compose --file packaging/compose.yaml --file packaging/compose.postgres.yaml config --format json |
  jq -e 'all(.services[]; [.ports[].target] | contains([5432, 7400]))' >/dev/null

step "Helm installs and upgrades the chart"
openssl genrsa -out "$work/accounts.key" 2048 2>/dev/null
echo 'test,test,0,system:masters' >"$work/tokens.csv"
etcd --data-dir "$work/etcd" >"$work/etcd.log" 2>&1 &
servers=($!)
kube-apiserver --etcd-servers http://127.0.0.1:2379 --bind-address 127.0.0.1 --advertise-address 10.9.0.1 \
  --cert-dir "$work/certificates" --token-auth-file "$work/tokens.csv" --service-cluster-ip-range 10.8.0.0/24 \
  --service-account-issuer test --service-account-{key,signing-key}-file="$work/accounts.key" \
  >"$work/kube-apiserver.log" 2>&1 &
servers+=($!)
export KUBECONFIG=$work/kubeconfig HOME=$work
{
  kubectl config set-cluster test --server https://127.0.0.1:6443 --insecure-skip-tls-verify
  kubectl config set-credentials test --token test
  kubectl config set-context test --cluster test --user test
  kubectl config use-context test
  await kubectl get --raw /readyz
  kubectl label namespace default pod-security.kubernetes.io/warn=restricted
  helm lint --strict packaging/helm --set image=breccia
  helm install breccia packaging/helm --set "image=breccia:$version"
} >"$work/helm.log" 2>&1
installed() { kubectl get secret/breccia statefulset/breccia -o json | jq -c '[.items[] | .data // .spec.template]'; }
before=$(installed)
helm upgrade breccia packaging/helm --reuse-values --set nodes=5 >>"$work/helm.log" 2>&1
[ "$(installed)" = "$before" ]
[ "$(grep -c PodSecurity "$work/helm.log")" = 0 ]
mkdir "$work/secret"
jq -r '.[0].secret' <<<"$before" | base64 -d >"$work/secret/secret"
mapfile -t arguments < <(jq -r '.[1].spec.containers[0].args[]' <<<"$before")
jq -e '.[1].spec.containers[0] | .readinessProbe.httpGet.path == "/health/serving" and
  .livenessProbe.httpGet.path == "/health/live" and .startupProbe == null and
  .lifecycle.preStop.sleep.seconds > 0' <<<"$before" >/dev/null

step "the values for backups, a restore and IPv6 reach the pods"
helm install restored packaging/helm --set image=breccia,ipv6=true,serviceAccountName=role \
  --set backup.url=s3://new,backup.keySecret=key,restore.url=s3://old --set-json restore.backup=1000000 \
  --set 'envFrom[0].secretRef.name=s3' >>"$work/helm.log" 2>&1
kubectl get statefulset/restored -o json | jq -e '.spec.template.spec |
  (.volumes[] | select(.secret.secretName == "key").name) as $volume |
  .serviceAccountName == "role" and (.containers[0] | (.env | from_entries) as $settings |
    ["--restore=s3://old", "--backup=1000000", "--http=[::]:7400", "--peer=[::]:7401"] - .args == [] and
    any(.args[]; . == "--restore-nodes=3") and
    .envFrom[0].secretRef.name == "s3" and $settings.BRECCIA_BACKUP_URL == "s3://new" and
    $settings.BRECCIA_BACKUP_KEY == (.volumeMounts[] | select(.name == $volume).mountPath + "/key"))' >/dev/null
render() { helm template packaging/helm --set image=breccia "$@" 2>&1; }
[[ $(render --set restore.backup=7) = *"restore.backup must be"* ]]
[[ $(render --set restore.url=s3://old,restore.backup=seven) = *"restore.backup must be"* ]]
older=$(render --kube-version 1.29.0 --set backup=null,restore=null,ipv6=null)
[[ $older != *preStop* ]]
. tools/package/test-rollouts.sh
kill -9 "${servers[@]}"
wait "${servers[@]}" 2>/dev/null || true

. tools/package/test-pods.sh
step "passed"
