"""`mqtt.py failover URL`: paho-mqtt sends itself messages at QoS 2 through a persistent session of MQTT 5."""

import json
import queue
import sys
from urllib.parse import urlparse

from paho.mqtt import client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

COUNT = 400
PATIENCE = 30


def main() -> None:
    url = urlparse(sys.argv[2])
    events: queue.Queue[object] = queue.Queue()
    client = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "python", protocol=mqtt.MQTTv5)
    client.on_subscribe = lambda *_: events.put("subscribed")
    client.on_disconnect = lambda *_: events.put("disconnected")
    client.on_message = lambda _client, _data, it: events.put((it.payload, it.properties.UserProperty))
    lasting = Properties(PacketTypes.CONNECT)
    lasting.SessionExpiryInterval = 60
    client.connect(url.hostname, url.port, properties=lasting)
    client.loop_start()
    client.subscribe("living room/+", qos=2)
    assert events.get(timeout=PATIENCE) == "subscribed"
    properties = Properties(PacketTypes.PUBLISH)
    properties.UserProperty = ("unit", "°C")
    for number in range(COUNT):
        client.publish("living room/temperature", str(number), qos=2, properties=properties)
    for number in range(COUNT):
        assert events.get(timeout=PATIENCE) == (str(number).encode(), [("unit", "°C")])
        if number == COUNT // 4:
            print(json.dumps({"ask": "kill the leader"}), flush=True)
            assert input() == "done"
            client.publish("living room/temperature", "last", qos=2, properties=properties)
    assert events.get(timeout=PATIENCE) == (b"last", [("unit", "°C")])
    print(json.dumps({"passed": True}))


main()
