# Functions for machines.py. They run in the private mount, PID, UTS and network namespaces of one machine.
# MACHINES has a directory for each machine.

# boot NAME: gives the machine its own system directories and two disks, and keeps its namespaces alive.
boot() {
  local own=$MACHINES/$1 name
  # Copies of other tests' mounts would keep those filesystems alive.
  findmnt -rno TARGET,FSTYPE | grep -E 'holdfast-test[.]|[.]holdfast$' | cut -d' ' -f1 | tac | xargs -r umount -lc || true
  for name in usr etc var/backups var/lib var/log var/cache; do
    mkdir -p "$own/upper/$name" "$own/scratch/$name"
    mount -t overlay overlay -o "lowerdir=/$name,upperdir=$own/upper/$name,workdir=$own/scratch/$name" "/$name"
  done
  for name in /run /srv /mnt /mnt/disk1 /mnt/disk2; do new_disk $name; done
  # apt would spend seconds on the lists of remote packages, and on the index of man pages.
  new_disk /var/lib/apt/lists
  new_disk /var/lib/man-db
  hostname "$1"
  echo ready
  sleep infinity & wait
}

new_disk() {
  mkdir -p "$1"
  mount -t tmpfs -o size=2g,mode=755 tmpfs "$1"
}

# unplug MOUNT_POINT..., and plug MOUNT_POINT...: take disks away with their contents, and return them.
unplug() {
  local point
  for point; do mkdir -p "/run/unplugged$point" && mount --no-mtab --move "$point" "/run/unplugged$point"; done
}

plug() {
  local point
  for point; do mount --no-mtab --move "/run/unplugged$point" "$point"; done
}

# scp [-r] HOST:PATH TARGET
scp() {
  [ "$1" != -r ] || shift
  local path=${1#*:}
  [[ $path = /* ]] && path=upper$path || path=home/$path
  cp -r "$MACHINES/${1%%:*}/$path" "$2"
}

# Runs the installed unit's command as its user, and waits until it is ready.
systemctl() {
  local unit=${*: -1}
  case $1 in
    daemon-reload) ;;
    restart) end_unit TERM "$unit" && start_unit "$unit" ;;
    start) start_unit "$unit" ;;
    stop) end_unit TERM "$unit" ;;
    enable) [ "$2" = --now ] && start_unit "$unit" ;;
    *) return 1 ;;
  esac
}

start_unit() {
  local file=/usr/lib/systemd/system/${1/@*/@}.service log=$MACHINES/$(hostname)/unit.log user HOLDFAST_ARGS=
  setting() { cat "$file" "$file".d/*.conf 2> /dev/null | sed -n "s/%i/${1#*@}/; s/^$2=//p"; }
  user=$(setting "$1" User)
  for name in $(setting "$1" StateDirectory); do install -d -o "${user:-root}" "/var/lib/$name"; done
  for name in $(setting "$1" EnvironmentFile); do . "$name"; done
  : > "$log"
  env -C / $(setting "$1" Environment) setpriv --reuid "${user:-root}" --regid "${user:-root}" --clear-groups \
    $(setting "$1" ExecStart | sed "s|[$]HOLDFAST_ARGS|$HOLDFAST_ARGS|") < /dev/null >> "$log" 2>&1 &
  echo $! > "/run/$1.pid"
  until grep -qx ready "$log"; do
    kill -0 $! || { cat "$log"; return 1; }
    sleep 0.2
  done
}

# end_unit SIGNAL UNIT
end_unit() {
  local pid=$(< "/run/$2.pid")
  kill "-$1" "$pid"
  while kill -0 "$pid" 2> /dev/null; do sleep 0.2; done
}
