<config file="/etc/drbd.conf">
    <common>
        <section name="net">
            <option name="ping-int" value="5"/>
        </section>
    </common>
    <resource name="safe" conf-file-line="/etc/drbd.conf:3">
        <host name="a">
            <volume vnr="0">
                <device minor="3"></device>
                <disk>/dev/vdb</disk>
                <meta-disk>internal</meta-disk>
            </volume>
            <address family="ipv4" port="7788">127.0.0.1</address>
        </host>
        <host name="b">
            <volume vnr="0">
                <device minor="3">/dev/drbd3</device>
                <disk>/dev/vdb</disk>
                <meta-disk index="2">/dev/vdc</meta-disk>
            </volume>
            <address family="ipv4" port="7788">198.51.100.2</address>
        </host>
        <section name="options">
            <option name="on-no-data-accessible" value="suspend-io"/>
        </section>
        <section name="net">
            <option name="protocol" value="C"/>
        </section>
        <section name="disk">
            <option name="fencing" value="resource-and-stonith"/>
        </section>
        <section name="handlers">
            <option name="fence-peer" value="test -e /run/hastmon-drbd/$DRBD_RESOURCE.promoting &amp;&amp; exit 4"/>
        </section>
    </resource>
    <resource name="pacemaker" conf-file-line="/etc/drbd.conf:11">
        <host name="a">
            <volume vnr="0">
                <device minor="4">/dev/drbd4</device>
                <disk>/dev/vdd</disk>
                <meta-disk>internal</meta-disk>
            </volume>
            <address family="ipv4" port="7789">127.0.0.1</address>
        </host>
        <host name="b">
            <volume vnr="0">
                <device minor="4">/dev/drbd4</device>
                <disk>/dev/vdd</disk>
                <meta-disk>internal</meta-disk>
            </volume>
            <address family="ipv4" port="7789">198.51.100.2</address>
        </host>
        <section name="net">
            <option name="after-sb-0pri" value="discard-zero-changes"/>
        </section>
        <section name="disk">
            <option name="fencing" value="resource-only"/>
        </section>
        <section name="handlers">
            <option name="fence-peer" value="/usr/lib/drbd/crm-fence-peer.sh"/>
        </section>
    </resource>
</config>
