# The second half of tools/package/test-deploy.sh. Each pod is the image's file system in a network namespace,
# and runs as the image's user with the chart's arguments. A hosts file stands in for the cluster's DNS.

ip link add pods type bridge
ip address add 10.9.0.1/24 dev pods
ip link set pods up
mkdir -p "$image/run/secrets" "$image/dev" "$image/proc"
cp -r "$work/secret" "$image/run/secrets/breccia"
: >"$image/etc/hosts"
: >"$image/etc/resolv.conf"
pids=() hosts=()
for pod in 0 1 2 3; do
  ip netns add "pod$pod"
  ip link add "pod$pod" type veth peer name eth0 netns "pod$pod"
  ip link set "pod$pod" master pods up
  ip -n "pod$pod" link set eth0 up
  ip -n "pod$pod" link set lo up
done

start() { # POD HOST: starts a pod at the address 10.9.0.HOST
  hosts[$1]=10.9.0.$2
  ip -n "pod$1" address flush dev eth0
  ip -n "pod$1" address add "${hosts[$1]}/24" dev eth0
  install -d -o 10001 -g 10001 "$work/volume$1"
  ip netns exec "pod$1" unshare --mount sh -ec '
    mount --bind "$1" "$0/var/lib/breccia"; mount --rbind /dev "$0/dev"; mount -t proc none "$0/proc"; shift
    exec env -i "$(command -v chroot)" --userspec 10001:10001 "$0" /usr/bin/breccia "$@"' \
    "$image" "$work/volume$1" "${arguments[@]//'$(POD_NAME)'/breccia-$1}" >>"$work/pod$1.log" 2>&1 &
  pids[$1]=$!
}
stop() { # SIGNAL POD...
  for pod in "${@:2}"; do kill "-$1" "${pids[pod]}"; done
  for pod in "${@:2}"; do wait "${pids[pod]}" 2>/dev/null || true; done
}
publish_names() {
  for pod in "${!hosts[@]}"; do
    echo "${hosts[pod]} breccia-$pod.breccia-nodes.default.svc"
    ip -n "pod$pod" neighbor flush all
  done >"$image/etc/hosts"
  ip neighbor flush all
}
probe() { [ "$(curl -sk -m 3 -o /dev/null -w '%{http_code}' "https://${hosts[$1]}:7400/health/$2")" = "${3:-200}" ]; }
ask() { "$image/usr/bin/breccia" "${@:2}" --server "$work/volume$1/data/admin.sock"; }
# Like a client of the Service, this verifies the certificate.
call() { # HOST PATH OPTION...
  curl -sf -m 10 --cacert "$work/ca.pem" --connect-to "::$1:" -H "authorization: Bearer $token" \
    "https://breccia.default.svc:7400$2" "${@:3}"
}
is_healthy() { # NODES
  for pod in $(seq 0 $(($1 - 1))); do
    probe "$pod" ready && call "${hosts[pod]}" /v1/nodes | jq -e --arg cluster "$cluster" --argjson count "$1" \
      '.cluster == $cluster and (.nodes | length == $count and all(.ready and .silent_seconds == null))' || return
  done
  call "${hosts[0]}" /v1/shards | jq -e '.shards | all(.replicas | map(select(.votes and .lag != null)) | length >= 3)'
}
check_rows() {
  ask 0 export redis --rows-only | jq -r .key | sort >"$work/stored"
  [ -s "$work/acknowledged" ] && [ -z "$(sort "$work/acknowledged" | comm -23 - "$work/stored")" ]
}

step "three pods start, and their names resolve 30 seconds later"
for pod in 0 1 2; do start $pod $((10 + pod)); done
sleep 30
for pod in 0 1 2; do probe $pod live; probe $pod serving 503; done
publish_names
for pod in 0 1 2; do await probe $pod serving; done
token=$(ask 1 token admin 2>/dev/null)
ask 2 cert ca >"$work/ca.pem"
cluster=$(call "${hosts[0]}" /v1/nodes | jq -r .cluster)
[ "$(curl -sk -o /dev/null -w '%{http_code}' "https://${hosts[0]}:7400/v1/tables")" = 401 ]
await is_healthy 3

step "a rolling restart at new addresses, under writes"
for pod in 0 1 2; do echo "${hosts[pod]}"; done >"$work/endpoints"
for ((key = 0; ; key++)); do
  for attempt in 1 2 3 4 5; do
    [ ! -e "$work/enough" ] || break 2
    call "$(shuf -n 1 "$work/endpoints")" "/v1/tables/redis/rows/$key" -X PUT -d "$key" >/dev/null &&
      echo "$key" >>"$work/acknowledged" && continue 2
  done
  echo "$key" >>"$work/failed"
done &
writer=$!
for pod in 2 1 0; do
  for other in 0 1 2; do [ $other = $pod ] || echo "${hosts[other]}"; done >"$work/ready" && mv "$work/ready" "$work/endpoints"
  stop TERM $pod
  start $pod $((20 + pod))
  publish_names
  await probe $pod serving
  sleep 10
done
touch "$work/enough"
wait $writer
await is_healthy 3
check_rows
[ ! -e "$work/failed" ]
echo "        all $(wc -l <"$work/acknowledged") writes succeeded and are stored"

step "all pods are killed, and return at each other's addresses before their names do"
stop KILL 0 1 2
for pod in 0 1 2; do start $pod $((20 + (pod + 1) % 3)); done
sleep 5
publish_names
await is_healthy 3
check_rows

step "pod 0 loses its volume while the others are up"
stop KILL 0
rm -r "$work/volume0"
start 0 30
publish_names
await is_healthy 3
check_rows

step "pod 0 loses its volume while the others are down"
stop KILL 0 1 2
rm -r "$work/volume0"
start 0 40
publish_names
sleep 10
probe 0 live
probe 0 serving 503
for pod in 1 2; do start $pod $((40 + pod)); done
publish_names
await is_healthy 3
check_rows

step "a fourth pod joins"
start 3 43
publish_names
await is_healthy 4
stop KILL 0 1 2 3
